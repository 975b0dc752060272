"""The request of a Job, which the manager passes to both containers as one argument, `--request=<JSON>`.

The request is in the pod's spec, which cannot change. It holds names and hashes, but no secret.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from captf_controllers.json_paths import json_object

FLAG = "--request"
OPERATIONS = ("apply", "destroy", "refresh", "drift", "plan", "restore")

#: The environment variables with `spec.jobs.logLevel` and `spec.jobs.parallelism`.
LOG_LEVEL_VARIABLE = "CAPTF_RUNTIME_LOG_LEVEL"
PARALLELISM_VARIABLE = "CAPTF_PARALLELISM"
#: The only variable of Terraform that `spec.jobs.env` can set. If it is empty, providers are reached through TLS.
PLUGIN_TLS_VARIABLE = "TF_DISABLE_PLUGIN_TLS"

#: By these beginnings of a usage error, a manager of any release recognizes a runner of another one. Never change them.
UNKNOWN_FLAG = "unknown flag"
OTHER_VERSION = "the runner has version"


class UsageError(Exception):
    """The runner's command line or its environment is invalid. The message names the invalid part."""


@dataclass(frozen=True, repr=False)
class Request:
    """The operation that a Job runs, and its settings. Durations are in seconds.

    An empty value, such as 0 or "", is not encoded. The runner then uses the field's default.
    """

    op: str
    job_name: str = ""
    namespace: str = ""
    manager_version: str = ""
    image: str = ""

    #: The command line that starts Terraform or OpenTofu, without a subcommand such as `apply`.
    command: Sequence[str] = ("/captf/runtime",)
    config: str = "/captf/config"
    module: str = "/captf/module"
    providers: str = "/captf/providers"
    workdir: str = "/captf/work"
    lock_timeout: int = 0
    #: How long the runner waits for Terraform to stop after a signal.
    stop_timeout: float = 60

    #: The suffix in the names of the state's Secrets, and the labels that they have in addition to the backend's.
    state_suffix: str = ""
    state_labels: Mapping[str, str] = field(default_factory=dict)
    #: The lineage that the state must have before and after the run, or "" to skip the check.
    state_lineage: str = ""
    #: The ID of a stale state lock to release.
    force_unlock: str = ""

    #: The apply stops before a destructive plan, unless `allow_deletes_hash` equals `inputs_hash`.
    guard_deletes: bool = False
    inputs_hash: str = ""
    allow_deletes_hash: str = ""
    #: The hash of the approved plan. The apply stops if it computes another one.
    expect_plan: str = ""
    #: The file with the key for the hashes of plans.
    plan_key_file: str = ""
    #: The run may leave resources with `destroy = false` running.
    allow_forget: bool = False

    #: The number of the mounted Secrets of a state backup, and the number of resources in it.
    restore_chunks: int = 0
    restore_resources: int = 0
    #: A destroy first stores the mounted backup, which is an edit of the current state.
    store_edit: bool = False

    #: The Secret on which an apply or destroy records its progress.
    progress_record: str = ""
    #: The name of the Secret of each report that the Job saves, and the other metadata of these Secrets.
    reports: Mapping[str, str] = field(default_factory=dict)
    report_metadata: Mapping[str, Any] = field(default_factory=dict)
    #: The reference to the object about which the Job posts Events. If it is empty, the Job posts none.
    event_object: Mapping[str, str] = field(default_factory=dict)

    @property
    def lock_timeout_argument(self) -> str:
        """The `-lock-timeout` flag for Terraform or OpenTofu."""
        return f"-lock-timeout={self.lock_timeout}s"


def encode_request(request: Request) -> str:
    """Return the argument for the runner. It has no `$`, because the kubelet would expand `$(NAME)` in it."""
    fields = {name: value for name, value in asdict(request).items() if value}
    return f"{FLAG}=" + json.dumps(fields, separators=(",", ":")).replace("$", r"\u0024")


def decode_request(arguments: Sequence[str]) -> Request:
    """Return the request in the arguments of `run` or `sidecar`. Raise `UsageError` if they are anything else."""
    for argument in arguments:
        if (name := argument.partition("=")[0]) != FLAG:
            raise UsageError(f"{UNKNOWN_FLAG} {name}")
    fields = json_object(arguments[0].partition("=")[2]) if len(arguments) == 1 else None
    if fields is None:
        raise UsageError(f"{FLAG} must be given once, with a JSON object as its value")
    if unknown := sorted(fields.keys() - Request.__annotations__.keys()):
        raise UsageError(f"{UNKNOWN_FLAG} {unknown[0]} in {FLAG}")
    if fields.get("op") not in OPERATIONS:
        raise UsageError(f"op in {FLAG} must be one of {', '.join(OPERATIONS)}")
    return Request(**fields)

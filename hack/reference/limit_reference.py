"""Generate the page of input limits from the constants that enforce them."""

from __future__ import annotations

from typing import Final

from captf_controllers.api import canonical, cluster, machine, machinepool
from captf_controllers.authoring.building import ignore_files
from captf_controllers.authoring.checking import lock_file
from captf_controllers.authoring.reading import source
from captf_controllers.authoring.trying import variables
from captf_controllers.backup import file_format, workload
from captf_controllers.contract import outputs, published, rendering
from captf_controllers.identity import mirror_owners
from captf_controllers.jobs import result
from captf_controllers.ledger import access, corrections
from captf_controllers.runner.operations import commands
from captf_controllers.runner.plan import attribute_diff, plan_diff, summary
from captf_controllers.runner.protocol.result import MAX_MESSAGE_BYTES, MAX_REPORT_BYTES
from captf_controllers.runner.report import attachments
from captf_controllers.runner.sidecar import client, records, server
from captf_controllers.runner.state import restoration
from captf_controllers.runner.terraform import declarations, lines
from captf_controllers.state import parsing, pushed
from captf_controllers.webhooks import policy
from captf_runtime.client import nesting
from hack.reference import api_reference
from hack.reference.markdown import table

_INTRODUCTION: Final = """\
# Input limits

One manager serves all namespaces, so every input of an object has a fixed limit. You can also [limit a
namespace](../security.md#multi-tenancy). The [API reference](api.md) has the limits of the other fields.

"Indented JSON" has one value per line and two spaces per level, as in the `terraform.tfvars.json` that CAPTF renders.
1 MB is 1,000,000 bytes. To pass more data to a module, mount a ConfigMap or Secret with `spec.jobs.volumes`.

A destroy uses the stored inputs of the last apply, so the limits on outputs, variables and replicas do not block it.
"""
_UNITS: Final = {"GiB": 1 << 30, "MiB": 1 << 20, "MB": 1_000_000, "KiB": 1 << 10, "bytes": 1}


def size(count: int) -> str:
    """Return a number of bytes in the largest unit that divides it."""
    return next(f"{count // factor:,} {unit}" for unit, factor in _UNITS.items() if count % factor == 0)


def _max_items(path: str) -> int:
    """Return the limit of a list field in the CRD of a TerraformCluster."""
    fields = api_reference.fields(api_reference.schemas()["TerraformCluster"])
    return int(next(field.schema["maxItems"] for field in fields if field.path == path))


_INDENTED: Final = (
    f"{size(canonical.MAX_INDENTED_BYTES)} as indented JSON, {canonical.MAX_INPUT_DEPTH} levels"
)
_REJECTED: Final = "The API server rejects the change."
_INVALID: Final = "`OutputsValid` reports `OutputsInvalid`. The object keeps the previous value."
_FAILS: Final = "The command fails."

_INPUTS: Final = (
    ("`spec.variables`", f"{policy.MAX_VARIABLES} keys, {canonical.MAX_INPUT_DEPTH} levels", _REJECTED),
    ("`spec.variablesFrom`", f"{_max_items('spec.variablesFrom')} sources", _REJECTED),
    ("`spec.addressesFromPools`", f"{machine.MAX_ADDRESS_POOLS} entries", _REJECTED),
    (
        "All variables of an object, including overridden ones",
        _INDENTED,
        "`DependenciesReady` reports `VariablesInvalid`.",
    ),
    (
        "Rendered inputs: variables, exports, bootstrap data and pool members",
        size(rendering.MAX_INPUTS_BYTES),
        "`ApplyJobSucceeded` reports `InputsTooLarge`.",
    ),
    (
        "Replicas of a MachinePool",
        f"{machinepool.MAX_PROVIDER_IDS:,}",
        "`DependenciesReady` reports `VariablesInvalid`. With `spec.machinePoolMachines`, `MembersReady` reports it, "
        "and no member is added or removed.",
    ),
    (
        "Recorded `jobs.env`, `jobs.volumes` and `jobs.serviceAccountName` of an apply",
        size(access._MAX_ENVIRONMENT_BYTES),
        "They are not recorded, and `StateReadable` has a warning. Later Jobs use the current values.",
    ),
    (
        "Variable names and hashes that detect an edit after a failed destroy",
        f"{size(corrections._MAX_BASELINE_BYTES)}, which is about 2,000 variables",
        "Edits of variables are not detected, and `StateReadable` has a warning. List them in `captf.io/use-current`.",
    ),
    (
        "Objects of one namespace that use the same identity",
        f"{size(mirror_owners.MAX_MIRROR_BYTES)} with the credentials. That is 11,000 objects with names of "
        "20 characters, or 8,000 with 63.",
        "`CredentialsMirrored` of a further object reports `MirrorFailed`. Give it a second identity, which may name "
        "the same Secret.",
    ),
    (
        "Providers for which one object can test new credentials",
        f"{result.MAX_PROVIDERS}, with names of {result.MAX_PROVIDER_LENGTH} characters",
        "Its Jobs do not test the credentials for the other providers.",
    ),
)
_OUTPUTS: Final = (
    ("Each output of the contract, except `exports`", f"{outputs.MAX_OUTPUT_VALUES:,} JSON values", _INVALID),
    (
        "`provider_id_list`",
        f"{machinepool.MAX_PROVIDER_IDS:,} IDs and {size(outputs.MAX_FIELD_BYTES)}, which is about 5,000 of "
        "Azure's long IDs",
        _INVALID,
    ),
    (
        "`failure_domains`",
        f"{outputs.MAX_FAILURE_DOMAINS} entries and {size(outputs.MAX_FIELD_BYTES)}",
        _INVALID,
    ),
    ("`addresses`", f"{outputs.MAX_ADDRESSES} entries", _INVALID),
    (
        "`instances`, in `status.instances`",
        f"{machinepool.MAX_INSTANCES:,} entries, and {size(outputs.MAX_POOL_BYTES)} together with the provider IDs",
        "The list is truncated. `OutputsValid` reports `InstancesTruncated`.",
    ),
    (
        "Message and reasons of `health`",
        f"{outputs.MAX_HEALTH_TEXT:,} characters",
        "The text is hidden. The health still counts.",
    ),
    (
        "`exports`, in `status.exports`",
        size(cluster.MAX_EXPORTS_BYTES),
        "The field is not set. The event is `ExportsNotPublished`.",
    ),
    (
        "`exports`, as an input of machines and pools",
        _INDENTED,
        "`DependenciesReady` reports `WaitingForClusterExports`.",
    ),
    (
        "Outputs in `spec.outputs`",
        f"{_max_items('spec.outputs.secret')} names and {size(published.MAX_PUBLISHED_BYTES)} each for the Secret "
        "and the ConfigMap",
        "`OutputsPublished` reports `OutputsNotPublished`.",
    ),
)
_JOBS: Final = (
    (
        "[State](../limits.md#state-size)",
        f"{parsing.MAX_SECRETS} Secrets, {size(parsing.MAX_STATE_BYTES)} of JSON, {parsing.MAX_RESOURCES:,} "
        f"resources, {parsing.MAX_OUTPUTS:,} root outputs",
        '`StateReadable` reports `StateCorrupt` and "too large". No Job runs.',
    ),
    (
        "Resource addresses that are listed from a state",
        f"{parsing.MAX_RESOURCES:,} instances, {size(parsing.MAX_STATE_BYTES)}",
        "Messages list no addresses. Jobs are not affected.",
    ),
    (
        "State that a Job writes",
        f"{size(restoration.MAX_STORED_BYTES)} and {restoration.MAX_STORED_VALUES:,} JSON values",
        "The sidecar rejects the write, and the Job fails.",
    ),
    (
        "Other requests to the sidecar",
        f"{size(server._PROGRESS_BYTES)} of progress, {size(server._REPORT_BYTES)} per report, "
        f"{size(server._SMALL_BYTES)} per event or lock, {records.MAX_EVENTS:,} events",
        "The sidecar rejects the request.",
    ),
    (
        "Plan, as `terraform show -json` prints it",
        f"{size(commands.MAX_PLAN_BYTES)} and {summary.MAX_PLAN_VALUES:,} JSON values. A JSON object counts twice.",
        "The Job fails before it changes anything.",
    ),
    (
        "Diff in a TerraformPlan",
        f"{size(plan_diff.MAX_DIFF_BYTES)}, {size(plan_diff.MAX_RESOURCE_BYTES)} per resource, "
        f"{attribute_diff.MAX_VALUE_CHARACTERS:,} characters per value",
        "The diff is shortened.",
    ),
    ("Line of Terraform's `-json` output", size(lines.MAX_MESSAGE_BYTES), "The line is left out of the log."),
    (
        "Result of a Job",
        f"{size(MAX_MESSAGE_BYTES)} in its pod, or else {size(MAX_REPORT_BYTES)} in a Secret",
        "The Job counts as one without a result.",
    ),
    (
        "Addresses of the resources that one Job forgets",
        size(client.MAX_FORGOTTEN_BYTES),
        "The note names all instances of their blocks. If the blocks exceed it too, the Job changes nothing.",
    ),
    ("Saved log of a failed run", size(lines.Tail().limit), "The beginning is dropped."),
    (
        "Debug log of `spec.jobs.logLevel`",
        f"{size(attachments.MAX_DEBUG_BYTES)}, and {size(attachments._MAX_COMPRESSED_BYTES)} compressed",
        "The beginning is dropped.",
    ),
    (
        "Configuration file in which a Job looks for the variable of a key `TF_VAR_<name>`",
        size(declarations.MAX_FILE_BYTES),
        "The rest is not searched.",
    ),
)
_COMMANDS: Final = (
    (
        "File of `captf backup` and `captf restore`",
        f"{size(file_format.MAX_BYTES)} without compression, and {nesting.MAX_DEPTH} levels per object",
        f"{_FAILS} A backup skips a deeper object with a warning.",
    ),
    (
        "Workload cluster that `captf restore` compares",
        f"A kubeconfig of {workload._MAX_KUBECONFIG_KIB} KiB with {workload._MAX_BRACKETS} opening brackets, and "
        f"{workload._MAX_NODES:,} Nodes",
        "The Cluster stays paused.",
    ),
    (
        "File of `captf state push`",
        f"{size(pushed.MAX_FILE_BYTES)}, and the limits of a state for the pushed resources",
        _FAILS,
    ),
    (
        "Variable and bootstrap files in `captf module`",
        f"{size(variables.MAX_FILE_BYTES)}. YAML may have {variables.MAX_YAML_DEPTH} levels, and counts with its "
        "aliases expanded.",
        _FAILS,
    ),
    ("Lock file in `captf module`", size(lock_file.MAX_LOCK_FILE_BYTES), _FAILS),
    ("`.terraformignore` in `captf module`", size(ignore_files.MAX_IGNORE_FILE_BYTES), _FAILS),
    (
        "Chain of local values in `captf module`",
        f"{source.MAX_LOCALS_CHAIN}",
        "The check reports `syntax` at the local that exceeds it.",
    ),
)


def page() -> str:
    """Return the page of all limits."""
    sections = {
        "Inputs of an object": _INPUTS,
        "Outputs of a module": _OUTPUTS,
        "States, plans and logs": _JOBS,
        "Commands": _COMMANDS,
    }
    header = ("Input", "Limit", "Past the limit")
    return "\n".join(
        [_INTRODUCTION, *(f"## {title}\n\n{table(header, rows)}" for title, rows in sections.items())]
    )

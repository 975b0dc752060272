"""Executes one operation: checks the image, prepares the directory, runs the steps and writes the result.

Guarantees:

- A result document is always written, also after a signal or an internal error.
- The steps of an operation run in order, and the first failure ends the run.
- After a signal no further step starts, except the upload of a state that exists only in the pod.
- A Job writes nothing if it misses resources that may still exist. See `missing`.
- All command output is redacted before it is logged. The JSON plan is neither logged nor written to disk.
- The diff of a plan that needs approval, and the end of a failed run's log, are saved in Secrets.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path

from captf_controllers.runner import origin
from captf_controllers.runner.errors import PrepareError
from captf_controllers.runner.log import Log
from captf_controllers.runner.operations.apply import apply, submit_for_approval
from captf_controllers.runner.operations.checks import check_drift, refresh
from captf_controllers.runner.operations.commands import LIST_BYTES, Run
from captf_controllers.runner.operations.destroy import destroy, drop_rejected_variables
from captf_controllers.runner.operations.restore import restore
from captf_controllers.runner.operations.shared_provider import check_with_shared_provider
from captf_controllers.runner.protocol.request import Request
from captf_controllers.runner.protocol.result import Result, Step
from captf_controllers.runner.redaction import MountedSecrets, Redactor, add_environment, add_inputs
from captf_controllers.runner.report.attachments import save_debug_log, save_report
from captf_controllers.runner.report.document import Failure, round_seconds, write_result
from captf_controllers.runner.report.events import post
from captf_controllers.runner.service_account import ApiError, service_account_directory
from captf_controllers.runner.terraform.arguments import declare_constants, rejects_arguments
from captf_controllers.runner.terraform.credential_variables import set_variables
from captf_controllers.runner.terraform.diagnostics import TAIL_LIMIT
from captf_controllers.runner.terraform.encryption import encryption_warning
from captf_controllers.runner.terraform.layout import (
    LayoutError,
    check_module,
    check_role,
    check_runtime,
    is_plain_runtime,
)
from captf_controllers.runner.terraform.missing_token import explain_missing_token
from captf_controllers.runner.terraform.process import Interruption
from captf_controllers.runner.terraform.runtime import Runtime
from captf_controllers.runner.terraform.workspace import DEBUG_LOG_FILE, prepare
from captf_controllers.text import join_limited, truncate


def execute(settings: Request, environ: Mapping[str, str], interruption: Interruption, log: Log) -> int:
    """Run the operation, write the result document, and return the exit status, 0 or 1."""
    started, redactor, runtime = time.monotonic(), Redactor(), None
    result = Result()
    failure: Failure | None = None
    add_environment(redactor, environ)
    try:
        check_module(settings.module)
        check_runtime(settings.command[0])
        workspace = prepare(settings, environ, log)
        add_inputs(redactor, workspace.root)
        mounted = MountedSecrets(Path(settings.config), service_account_directory(environ))
        mounted.scan(redactor)
        runtime = Runtime(settings, workspace, interruption, redactor, log, result.steps, mounted)
        _operate(Run(runtime, environ, result))
    except LayoutError as error:
        failure = Failure("image-layout", None, str(error))
    except PrepareError as error:
        failure = Failure("step", "prepare", str(error))
    except Failure as error:
        failure = error
    except Exception as error:  # noqa: BLE001 - a result must be written after any error
        # The message of an unexpected error may contain secrets, so only its type is reported.
        text = f"the runner failed with an unexpected {type(error).__name__}"
        failure = Failure("step", runtime.current if runtime else "prepare", text)
    if runtime and not result.runtime_version:
        result.runtime_version = runtime.printed_version
    # The result is written before the last log line, because the grace period may be short.
    result.error = failure.reported(redactor.redact) if failure else None
    written = write_result(result, settings, environ, log)
    save_debug_log(settings, Path(settings.workdir, DEBUG_LOG_FILE), redactor.redact, environ, log)
    fields = {"op": settings.op, "seconds": round_seconds(time.monotonic() - started)}
    if result.runtime_version:
        fields["runtime"] = f"runtime version {result.runtime_version}"
    if written and failure is None:
        log.info("run finished", exit=0, **fields)
        return 0
    failure = failure or Failure("result", None, "")
    reason = redactor.redact(failure.tail)
    log.error("run finished", exit=1, kind=failure.kind, step=failure.step, reason=reason, **fields)
    if result.plan is None:  # A run that stopped for an approval has not failed.
        report = {
            "job-uid": environ.get(origin.JOB_UID_VARIABLE, ""),
            "time": datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
            "error": truncate(reason, TAIL_LIMIT),
            # A plan can mark a value as sensitive after an earlier line has logged it.
            "log": redactor.redact(log.tail.text()),
        }
        save_report(settings, "log", report, environ, log)
    return 1


def _operate(run: Run) -> None:
    """Run all steps of the Job's operation: apply, plan, destroy, refresh, drift or restore."""
    _reject_restored_job(run)
    _announce(run)
    _use_credential_keys(run)
    run.result.verification = run.verification.first_report
    try:
        run.backend.configure()
        if check_with_shared_provider(run, refresh if run.settings.op == "refresh" else check_drift):
            return
        _initialise(run)
        if run.settings.op == "destroy" and run.settings.store_edit:
            restore(run)
        _run_operation(run)
    except Failure as failure:
        explain_missing_token(failure, run.environ)
        run.backend.explain(failure)
        raise
    finally:
        run.backend.close()


def _initialise(run: Run) -> None:
    """Run `init`. Terraform 1.15 checks the module's arguments in this step, and other versions in the plan."""
    try:
        run.backend.initialise()
    except Failure as failure:
        if declare_constants(run.root, Path(run.settings.module), failure.found):
            run.result.steps.pop()
        elif not rejects_arguments(failure.found):
            raise
        elif run.settings.op == "destroy":
            drop_rejected_variables(run, failure)
        else:
            check_role(run.settings.module, run.root)
            raise
        _initialise(run)


def _run_operation(run: Run) -> None:
    match run.settings.op:
        case "apply":
            apply(run)
            run.backend.verify_lineage()
        case "destroy":
            destroy(run)
            run.backend.verify_lineage()
        case "refresh":
            refresh(run)
        case "drift":
            check_drift(run)
        case "plan":
            submit_for_approval(run)
        case "restore":
            restore(run)


def _reject_restored_job(run: Run) -> None:
    """Raise `Failure` if this Job is a copy, such as one from a backup, of the Job that the manager created.

    The copy would repeat an old decision: create resources again, destroy an object that is not being deleted, or
    replace the state with an old backup.
    """
    try:
        if not origin.is_copy(run.root, run.environ):
            return
    except ApiError as error:
        raise Failure("step", "init", f"{error}; nothing was changed") from None
    try:
        if progress := run.progress():
            progress.mark_restored()
    except ApiError as error:
        run.log.warning(
            "failed to record that this Job is a copy, such as one from a cluster backup",
            reason=str(error),
        )
    # The manager concludes from this step that the operation may have run, in the original Job.
    run.result.steps.append(Step(run.settings.op, 1, 0.0))
    text = "this Job was restored from a backup or copied, so it did not run; the original Job may have run"
    raise Failure("step", run.settings.op, text)


def _announce(run: Run) -> None:
    op, image = run.settings.op, run.settings.image
    description = f"Run of {op} with {image or 'an unnamed image'}"
    if _steps_report_version(run):
        run.log.info("run started", op=op, image=image, runtime="runtime version not read yet")
        run.post_event("RunStarted", description)
    else:
        run.result.runtime_version = run.runtime.version()
        runtime = f"runtime version {run.result.runtime_version or 'unknown'}"
        run.log.info("run started", op=op, image=image, runtime=runtime)
        run.post_event("RunStarted", f"{description}, {runtime}")
    if op == "apply" and (note := encryption_warning(run.settings.module)):
        run.log.warning(note)
        post(run.settings, "EncryptionIgnored", note, run.environ, run.log, warning=True)


def _steps_report_version(run: Run) -> bool:
    """Return whether the Job can skip the command `version`, which costs as much as the start of any other command."""
    if run.settings.op in ("refresh", "drift"):
        return run.verification.wanted  # `Run.verify` finds the version in the plan.
    # The `-json` output has the version, unless a wrapper filters it.
    return run.settings.op in ("apply", "destroy") and is_plain_runtime(run.settings.command)


def _use_credential_keys(run: Run) -> None:
    """Set variables from the keys of the credentials Secret, and warn about the keys that have no effect."""
    workspace = run.runtime.workspace
    unused = set_variables(workspace, Path(run.settings.module), run.environ, run.runtime.is_opentofu)
    ignored = {
        "TF_ and KUBE_ are reserved prefixes. Remove them": workspace.dropped_credentials,
        "their variables have a default, or a value that is not from a Secret. Remove the keys or those values": unused,
    }
    notes = [
        f"The Job ignores the keys {join_limited(keys, LIST_BYTES)} of the credentials Secret, because {cause}"
        for cause, keys in ignored.items()
        if keys
    ]
    if notes and run.settings.op not in ("refresh", "drift"):
        post(run.settings, "ReservedEnvDropped", ". ".join(notes), run.environ, run.log, warning=True)

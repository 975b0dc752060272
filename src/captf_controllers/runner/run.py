"""Executes one operation: checks the image, prepares the directory, runs the steps and writes the result.

Guarantees:

- A result document is always written, also after a signal or an internal error.
- The steps of an operation run in order, and the first failure ends the run.
- After a signal no further step starts, except the upload of a state that exists only in the pod.
- A Job writes nothing if it misses resources that may still exist. See `plan.verification`.
- All command output is redacted before it is logged. The JSON plan is neither logged nor written to disk.
- The diff of a plan that needs approval, and the end of a failed run's log, are saved in Secrets.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import cached_property
from pathlib import Path

from captf_controllers.runner import origin
from captf_controllers.runner.flags import Settings
from captf_controllers.runner.log import Log
from captf_controllers.runner.plan.first_plan import read_first_plan
from captf_controllers.runner.plan.module_imports import may_import, reject_module_imports
from captf_controllers.runner.plan.observation import Observation, observe, resource_types
from captf_controllers.runner.plan.resource_types import SideEffects
from captf_controllers.runner.plan.summary import NO_CHANGES, Plan, PlanError, parse_plan
from captf_controllers.runner.plan.varying import PlanDigests
from captf_controllers.runner.plan.verification import (
    Verdict,
    installed_providers,
    provider_list,
    read_verification,
)
from captf_controllers.runner.redaction import MountedSecrets, Redactor, add_environment, add_inputs, add_plan
from captf_controllers.runner.report.apply_progress import DestroyProgress, Progress, RecordMismatchError
from captf_controllers.runner.report.attachments import read_plan_report, save_debug_log, save_report
from captf_controllers.runner.report.document import Failure, Result, Step, round_seconds, write_result
from captf_controllers.runner.report.events import post
from captf_controllers.runner.service_account import ApiError, service_account_directory
from captf_controllers.runner.sidecar.client import Sidecar
from captf_controllers.runner.state import restoration
from captf_controllers.runner.state.backend import Backend
from captf_controllers.runner.state.state_upload import STEP as UPLOAD_STEP
from captf_controllers.runner.state.state_upload import UploadError
from captf_controllers.runner.terraform.arguments import drop_undeclared, rejects_arguments
from captf_controllers.runner.terraform.diagnostics import TAIL_LIMIT, UiReader
from captf_controllers.runner.terraform.encryption import encryption_warning
from captf_controllers.runner.terraform.layout import LayoutError, check_module, check_runtime
from captf_controllers.runner.terraform.lines import Capture, LineSplitter
from captf_controllers.runner.terraform.process import Interruption
from captf_controllers.runner.terraform.runtime import Runtime
from captf_controllers.runner.terraform.workspace import DEBUG_LOG_FILE, PrepareError, prepare, write_private
from captf_controllers.runner.text import join_limited

# The plan is parsed in memory. A larger one could exceed the container's memory limit.
MAX_PLAN_BYTES = 128 << 20


_MIN_KEY_BYTES = 32
_FORGOTTEN_BYTES = 320
_STATE_LOCKED = "Error acquiring the state lock"
_CHANGED_BYTES = 256
_VARIABLES_FILE = "terraform.tfvars.json"
_VARIABLES = f"-var-file={_VARIABLES_FILE}"
_DESTROY_WITHOUT_REFRESH = (
    "if a data source finds nothing and the cloud account and region are unchanged, "
    "annotate the object with captf.io/destroy-infrastructure=<UID>/allow-missing to destroy without a refresh"
)
_ALLOW_FORGET = "annotate the object with captf.io/allow-forget=true"


def execute(settings: Settings, environ: Mapping[str, str], interruption: Interruption, log: Log) -> int:
    """Run the operation, write the result document, and return the exit status, 0 or 1."""
    started, redactor, runtime = time.monotonic(), Redactor(), None
    result = Result(settings.op, settings.image, Path(settings.providers).is_dir(), settings.command)
    add_environment(redactor, environ)
    try:
        check_module(settings.module)
        check_runtime(settings.command[0])
        workspace = prepare(settings, environ, log)
        add_inputs(redactor, workspace.root)
        mounted = MountedSecrets.of_pod(Path(settings.config), service_account_directory(environ))
        mounted.scan(redactor)
        runtime = Runtime(settings, workspace, interruption, redactor, log, result.steps, mounted)
        Run(runtime, environ, result).operate()
    except LayoutError as error:
        result.error = Failure("image-layout", None, str(error))
    except PrepareError as error:
        result.error = Failure("step", "prepare", str(error))
    except Failure as error:
        result.error = error
    except Exception as error:  # noqa: BLE001 - a result must be written after any error
        # The message of an unexpected error may contain secrets, so only its type is reported.
        text = f"the runner failed with an unexpected {type(error).__name__}"
        result.error = Failure("step", runtime.current if runtime else "prepare", text)
    # The result is written before the last log line, because the grace period may be short.
    written = write_result(settings.result, result, log, redactor.redact)
    save_debug_log(Path(settings.workdir, DEBUG_LOG_FILE), redactor.redact, environ, log)
    fields = {"op": settings.op, "seconds": round_seconds(time.monotonic() - started)}
    if written and result.error is None:
        log.info("run finished", exit=0, **fields)
        return 0
    failure = result.error or Failure("result", None, "")
    reason = redactor.redact(failure.tail)
    log.error("run finished", exit=1, kind=failure.kind, step=failure.step, reason=reason, **fields)
    if result.plan is None:  # A run that stopped for an approval has not failed.
        report = {
            "job-uid": environ.get(origin.JOB_UID_VARIABLE, ""),
            "time": datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
            # A plan can mark a value as sensitive after an earlier line has logged it.
            "log": redactor.redact(log.tail.text()),
        }
        save_report("log", report, environ, log)
    return 1


class Run:
    """Runs the Terraform commands of one Job, such as an apply or a destroy. A step that fails raises `Failure`."""

    def __init__(self, runtime: Runtime, environ: Mapping[str, str], result: Result) -> None:
        self.runtime, self.environ, self.result = runtime, environ, result
        self.settings = settings = runtime.settings
        self.log, self.redact, self.root = runtime.log, runtime.redactor.redact, runtime.workspace.root
        self.locking = ("-input=false", "-no-color", settings.lock_timeout_argument)
        self.saved_plan = str(self.root.parent / f"{settings.op}.tfplan")
        self.guarded = settings.op == "apply" and bool(settings.guard_deletes or settings.expect_plan)
        self.key = _read_key(settings.plan_key_file) if self.guarded or settings.op == "plan" else b""
        self.backend = Backend(runtime, environ)
        self.backup_file = self.root.parent / "restore.tfstate"
        if settings.op == "restore" or settings.store_edit:
            backup = restoration.read_chunks(Path(settings.config), settings.restore_chunks)
            try:
                write_private(self.backup_file, restoration.assemble(backup)[0])
            except OSError as error:
                raise PrepareError(f"the restored state cannot be written: {error.strerror}") from None
        self.expected_job_uid = origin.expected_job_uid(self.root)
        self.verification = read_verification(self.root, Path(settings.config), environ)
        self.verdict = Verdict()
        self.observation: Observation | None = None

    def operate(self) -> None:
        """Run all steps of the Job's operation: apply, plan, destroy, refresh, drift or restore."""
        self._reject_restored_job()
        self._announce()
        self.result.verification = self.verification.report()
        try:
            self.backend.initialise()
            match self.settings.op:
                case "apply":
                    self._reject_unaccepted_access()
                    self._apply()
                    self.backend.verify_lineage()
                case "destroy":
                    if self.settings.store_edit:
                        self._restore()
                    self._destroy()
                    self.backend.verify_lineage()
                case "refresh":
                    self._refresh()
                case "drift":
                    self._check_drift()
                case "plan":
                    self._submit_for_approval(self._plan())
                case "restore":
                    self._restore()
        except Failure as failure:
            self.backend.explain(failure)
            raise
        finally:
            self.backend.close()

    def _reject_restored_job(self) -> None:
        """Raise `Failure` if this Job is a copy, such as one from a backup, of the Job that the manager created.

        The copy would repeat an old decision: create resources again, destroy an object that is not being deleted, or
        replace the state with an old backup.
        """
        try:
            if not origin.is_copy(self.root, self.environ):
                return
        except ApiError as error:
            raise Failure("step", "init", f"{error}; nothing was changed") from None
        try:
            if progress := self._progress():
                progress.mark_restored()
        except ApiError as error:
            self.log.warning(
                "failed to record that this Job is a copy, such as one from a cluster backup",
                reason=str(error),
            )
        # The manager concludes from this step that the operation may have run, in the original Job.
        self.result.steps.append(Step(self.settings.op, 1, 0.0))
        text = (
            "this Job was restored from a backup or copied, so it did not run; the original Job may have run"
        )
        raise Failure("step", self.settings.op, text)

    def _announce(self) -> None:
        op, image = self.settings.op, self.settings.image
        self.result.runtime_version = self.runtime.version()
        runtime = f"runtime version {self.result.runtime_version or 'unknown'}"
        self.log.info("run started", op=op, image=image, runtime=runtime)
        self._post_event("RunStarted", f"Run of {op} with {image or 'an unnamed image'}, {runtime}")
        if op == "apply" and (note := encryption_warning(self.settings.module)):
            self.log.warning(note)
            post(self.settings, "EncryptionIgnored", note, self.environ, self.log, warning=True)
        if (keys := self.runtime.workspace.dropped_credentials) and op not in ("refresh", "drift"):
            note = (
                f"The Job ignores the keys {join_limited(keys, _FORGOTTEN_BYTES)} of the credentials Secret, because "
                "TF_ and KUBE_ are reserved prefixes. Remove them, and pass variables with spec.variablesFrom"
            )
            post(self.settings, "ReservedEnvDropped", note, self.environ, self.log, warning=True)

    def _post_event(self, reason: str, note: str) -> None:
        post(self.settings, reason, self.redact(note), self.environ, self.log)

    def _reject_unaccepted_access(self) -> None:
        """Raise `Failure` if a first apply has credentials with which the witnesses missed their resources."""
        if rejected := provider_list(self.verification.rejected & installed_providers(self.root)):
            raise Failure(
                "step",
                "init",
                f"the other objects of this cluster cannot find their resources of {', '.join(rejected)} with these "
                "credentials, which may select another cloud account or region. Nothing was created. Correct the "
                "credentials, or see the condition DriftJobSucceeded of those objects",
            )

    def _apply(self) -> None:
        """Apply the configuration. On an existing state, plan first so that the plan can be checked and recorded."""
        if not (self.guarded or self.settings.state_lineage or self._may_import or self.verification.wanted):
            self._change("-auto-approve", _VARIABLES)
            return
        if self.guarded:
            plan = self._plan()
            self._require_approval(plan)
        else:
            plan = self._plan("-json", ui=UiReader(self.redact))
            self._reject_missing(plan)
        # A plan without changes still removes a missing resource that the module no longer declares.
        if plan is NO_CHANGES and not self.result.verification.get("resources"):
            self.result.changes = {"add": 0, "change": 0, "destroy": 0}
            return
        abandoned = [self.redact(change.name) for change in plan.resources if change.abandons_old_object]
        if abandoned and not (self.settings.expect_plan or self.settings.allow_forget):
            raise Failure(
                "step",
                "plan",
                f"the plan replaces {join_limited(abandoned, _FORGOTTEN_BYTES - 20)} without destroying the old "
                f"resource, which would keep running untracked. Nothing was applied; to accept that, {_ALLOW_FORGET}",
            )
        self._change(self.saved_plan, plan=plan)

    def _require_approval(self, plan: Plan) -> None:
        """Raise `Failure` if the plan differs from the approved plan, or needs an approval that it does not have."""
        expected, allowed = self.settings.expect_plan, self.settings.allow_deletes_hash
        if expected and not self._is_approved_plan(plan):
            submitted = self._submit_for_approval(plan)
            difference = f"the approved hash is {expected}, now it is {submitted.summarise(self.key)['hash']}"
            if varying := submitted.varying_attributes():
                difference = (
                    f"the values of {join_limited(list(map(self.redact, varying)), _FORGOTTEN_BYTES)} differ"
                )
            raise Failure(
                "plan-changed",
                None,
                f"The plan changed after it was approved: {difference}. Nothing was applied; review and approve the "
                "new plan.",
            )
        if not expected:  # Only the approval of this exact plan covers its missing resources.
            self._reject_missing(plan)
        approved = expected or (allowed and allowed == self.settings.inputs_hash)
        if not approved and (changes := plan.needing_approval()):
            self._submit_for_approval(plan)
            verb = "destroys" if all("delete" in change.actions for change in changes) else "changes"
            text = f"The plan {verb} {len(changes)} resource{'s' if changes[1:] else ''} and needs approval: "
            entries = [self.redact(str(change)) for change in changes]
            raise Failure("blocked", None, text + join_limited(entries, TAIL_LIMIT - len(text)))

    def _is_approved_plan(self, plan: Plan) -> bool:
        """Return whether the plan is the approved one, apart from the attributes that the approval lets vary."""
        if plan.summarise(self.key)["hash"] == self.settings.expect_plan:
            return True
        digests = self._digests(plan)
        marked = digests.marked(digests.varying(self._previous_plan.get("digests", ""), compare=False))
        return bool(marked.summarise(self.key)["hash"] == self.settings.expect_plan)

    @cached_property
    def _previous_plan(self) -> dict[str, str]:
        return read_plan_report(self.environ, self.log)

    def _digests(self, plan: Plan) -> PlanDigests:
        return PlanDigests.of(plan, (self.root / _VARIABLES_FILE).read_bytes(), self.key)

    def _reject_missing(self, plan: Plan) -> None:
        """Raise `Failure` and submit the plan for approval if it treats missing resources as deleted."""
        if plan.missing:
            self.key = self.key or _read_key(self.settings.plan_key_file)
            self._submit_for_approval(plan)
            self._stop_if_missing()

    def _observe(self) -> Observation:
        try:
            return observe(self.saved_plan)
        except PlanError as error:
            self.runtime.reject(str(error))

    def _judge(self, observation: Observation) -> None:
        self.result.verification = self.verification.report(observation)
        self.verdict = self.verification.judge(observation)
        self.observation = observation
        for address in observation.missing:
            self.log.warning("a resource of the state was not found", address=self.redact(address))

    def _stop_if_missing(self) -> None:
        if self.verdict.addresses:
            raise Failure("blocked", None, self.verdict.message)

    def _submit_for_approval(self, plan: Plan) -> Plan:
        """Put the plan's summary into the result, and save its diff. The manager builds a TerraformPlan from both.

        Return the plan with its varying attributes marked.
        """
        # This import is deferred because most runs need no diff.
        from captf_controllers.runner.plan.plan_diff import render_diff

        digests, previous = self._digests(plan), {} if plan is NO_CHANGES else self._previous_plan
        was_approved = previous.get("hash") == self.settings.expect_plan
        varying = digests.varying(previous.get("digests", ""), compare=was_approved)
        plan = digests.marked(varying)
        self.result.plan = summary = plan.summarise(self.key)
        if changed := self.verification.changed:
            summary["changedSettings"] = join_limited(changed, _CHANGED_BYTES)
        try:
            diff = render_diff(plan, self.redact)
        except RecursionError:
            self.log.warning("the plan of this run could not be saved", reason="a value is nested too deeply")
            return plan
        if diff:
            report = {"hash": summary["hash"], "diff": diff, "digests": digests.encode(varying)}
            save_report("plan", report, self.environ, self.log)
        return plan

    def _destroy(self) -> None:
        """Destroy all resources. Variables that the module does not declare are dropped, and the destroy is repeated.

        Any other rejected argument is reported as a failure of `validate`, which the manager does not retry unchanged.
        """
        try:
            ui = self._plan_destroy()
            if ui.forgotten and not self.settings.allow_forget:
                raise Failure(
                    "blocked",
                    None,
                    f"the module would forget {join_limited(ui.forgotten, _FORGOTTEN_BYTES)}, which would keep running "
                    f"untracked. Nothing was destroyed; to accept that and destroy the rest, {_ALLOW_FORGET}",
                )
            # Without the flag, OpenTofu fails a destroy that forgets resources after it has completed it.
            quiet = ui.forgotten and self._version_at_least(1, 12) and self.runtime.is_opentofu()
            try:
                self._change(*(["-suppress-forget-errors"] if quiet else []), self.saved_plan)
            finally:
                self._keep_possible_instances()
            self._stop_if_missing()
        except Failure as error:
            if not rejects_arguments(error.found):
                raise
            failed = self.result.steps.pop()
            dropped = drop_undeclared(self.root, error.found)
            if not dropped:
                error.step = "validate"
                self.result.steps.append(failed._replace(name=error.step))
                raise
            self.log.warning("dropping variables that the module does not declare", names=dropped)
            self._destroy()

    def _keep_possible_instances(self) -> None:
        """Put the resources of `Verification.kept_by_destroy` back into the state, from which Terraform drops them."""
        if self.observation is None or self.result.unsaved_state:
            return
        self.verdict = self.verification.kept_by_destroy(self.observation)
        if not self.verdict.addresses:
            return
        try:
            state = self.observation.put_back_into(self.backend.read())
        except (ApiError, PlanError) as error:
            raise Failure(
                "step", "destroy", f"the missing resources could not be kept in the state: {error}"
            ) from None
        if state is not None:
            self.backend.stage(state)
            self._save_state()
        self.result.verification["blocked"] = True

    def _plan_destroy(self) -> UiReader:
        """Save the plan of a destroy. If a data source fails, for example for a retired image, plan without a refresh.

        Such a plan cannot observe whether the resources are visible, so it needs accepted access or a confirmation.
        """
        ui = UiReader(self.redact)
        try:
            self._save_plan("-destroy", "-json", ui=ui)
        except Failure as failure:
            errors = [found for found in ui.diagnostics if found.severity == "error"]
            by_lookup = ui.reading and errors and all(found.may_come_from_data_source for found in errors)
            if not by_lookup or failure.kind != "step" or rejects_arguments(errors):
                raise
            self.log.warning(
                "a data source may have failed, so the destroy is planned again without a refresh"
            )
            ui = UiReader(self.redact)
            self._save_plan("-destroy", "-refresh=false", "-json", ui=ui)
            providers = self._observe().providers if self.verification.wanted else set()
            if not self.verification.may_skip_refresh(providers):
                self.result.verification = self.verification.report_without_refresh(providers)
                failure.tail = f"{_DESTROY_WITHOUT_REFRESH}\n{failure.tail}"
                raise
        else:
            self._verify_destroy()
        return ui

    def _verify_destroy(self) -> None:
        """Raise `Failure` if the saved plan of a destroy misses resources that may still exist."""
        if not self.verification.wanted:
            with suppress(PlanError):
                self._judge(observe(self.saved_plan))
            return
        observation = self._observe()
        if observation.missing and self.verification.ready:
            observation = replace(observation, outputs=self._outputs_without(observation))
        self._judge(observation)
        self._stop_if_missing()

    def _outputs_without(self, observation: Observation) -> Mapping[str, object] | None:
        """Return the outputs that the module has without the missing resources, or else the stored outputs.

        They show whether an instance is among those resources. The plan of a destroy has no outputs.
        """
        destroy_plan = self.saved_plan
        self.saved_plan = str(self.root.parent / "refresh.tfplan")
        try:
            again, _ = self._plan_refresh()
        except Failure as failure:
            if failure.kind != "step":
                raise
            return observation.before.get("outputs") or {}
        finally:
            self.saved_plan = destroy_plan
        if again.missing != observation.missing:
            self.runtime.reject("two consecutive plans found different resources, so nothing was destroyed")
        return again.outputs

    def _version_at_least(self, major: int, minor: int) -> bool:
        numbers = [int(part) for part in self.result.runtime_version.split(".")[:2] if part.isdecimal()]
        return numbers >= [major, minor]

    def _check_drift(self) -> None:
        """Plan once. Refresh the stored state only if the plan has changes, which include those of the outputs."""
        try:
            plan = self._plan()
        except Failure as failure:
            # A module may be unable to plan the replacement of a deleted server, but it must still report its health.
            if failure.kind == "step" and _STATE_LOCKED not in failure.tail:
                self._refresh()
            raise
        outdated = any(one.effective and not one.is_local_file for one in (*plan.resources, *plan.outputs))
        if self.verification.wanted:
            observation = self._observe()
            if observation.missing or observation.missed_before:
                outdated = True
            else:
                self._judge(observation)
        if outdated:  # Otherwise nothing is written, and the sidecar has checked the lineage for the plan.
            self._refresh()
        self.result.drift = plan.drift()

    def _plan_refresh(self) -> tuple[Observation, bool]:
        """Save a refresh-only plan. Return its observation, and whether it changes the state."""
        differs = self._save_plan("-refresh-only", "-json", ui=UiReader(self.redact))
        observation = self._observe()
        return observation.with_outputs(self._read_plan()) if observation.missing else observation, differs

    def _refresh(self) -> None:
        """Update the stored state and its outputs. Missing resources stay in it, as they do after `terraform plan`."""
        if not self.verification.wanted:
            self._apply_refresh("-refresh-only", "-auto-approve", _VARIABLES)
        else:
            observation, differs = self._plan_refresh()
            self._judge(observation)
            self._stop_if_missing()
            keeps = observation.missing and not self.verification.node_down
            # If Terraform wrote this refresh first, a crash could leave a state without the resources. It also does
            # not count an outdated list of missing resources as a difference.
            if keeps or (observation.missed_before and not differs):
                state = observation.state_with_missing()
                if state["outputs"] != observation.before.get("outputs"):
                    self.backend.stage(state)
                    self._save_state()
            elif differs:
                self._apply_refresh(self.saved_plan)
        self.backend.verify_lineage()

    def _apply_refresh(self, *arguments: str) -> None:
        try:
            self.runtime.step("apply-refresh-only", "apply", *self.locking, *arguments)
        except Failure as failure:
            self._save_state(failure)
            raise
        self._save_state()

    def _restore(self) -> None:
        captured, expected = Capture(), self.settings.restore_resources
        timeout = self.settings.lock_timeout_argument
        self.runtime.step("state-push", "state", "push", "-force", timeout, str(self.backup_file))
        self._save_state()
        self.runtime.step("state-list", "state", "list", capture=captured)
        listing = captured.take()
        self.runtime.printer("stdout").feed(listing)
        if expected > 0 and not restoration.managed_count(listing.decode("utf-8", "replace")):
            self.runtime.reject(
                f"the restored state lists 0 managed resources, but the backup had {expected}"
            )

    def _save_plan(self, *extra: str, ui: UiReader | None = None, text: LineSplitter | None = None) -> bool:
        """Write a plan file, and return whether the plan has changes. Either `ui` or `text` consumes the output."""
        arguments = (*self.locking, "-detailed-exitcode", *extra, _VARIABLES, f"-out={self.saved_plan}")
        try:
            return self.runtime.step("plan", "plan", *arguments, ui=ui, capture=text) != 0
        except Failure:
            self.runtime.raise_validation_errors()
            raise

    def _plan(self, *extra: str, ui: UiReader | None = None) -> Plan:
        """Create and return a plan. Its diff is logged after its sensitive values are registered for redaction."""
        diff = Capture()
        with self.runtime.deferred_diff(diff) as text:
            plan = NO_CHANGES
            if self._save_plan(*extra, ui=ui, text=None if ui else text):
                plan = self._first_plan(diff) or self._read_plan()
                add_plan(self.runtime.redactor, plan.document)
        if self.settings.op not in ("apply", "plan"):
            return plan
        if plan is not NO_CHANGES and self._may_import:
            reject_module_imports(plan, self.root)
        if self.verification.wanted:
            self._judge(self._observe())
        return replace(plan, missing=self.verdict.addresses) if self.verdict.addresses else plan

    def _first_plan(self, diff: Capture) -> Plan | None:
        settings = self.settings
        if settings.op != "apply" or settings.state_lineage or settings.expect_plan or self._may_import:
            return None
        return read_first_plan(diff.text(), self.saved_plan)

    def _read_plan(self) -> Plan:
        captured = Capture(MAX_PLAN_BYTES)
        self.runtime.step("show-json", "show", "-json", "-no-color", self.saved_plan, capture=captured)
        if captured.overflowed:
            self.runtime.reject(f"the plan document is larger than {MAX_PLAN_BYTES} bytes")
        try:
            return parse_plan(captured.take())
        except PlanError as error:
            self.runtime.reject(str(error))

    @cached_property
    def _may_import(self) -> bool:
        return may_import(self.settings.module, self.runtime.workspace)

    def _change(self, *arguments: str, plan: Plan | None = None) -> None:
        """Run `terraform apply` or `destroy`, record its progress, and upload a state that it could not store."""
        ui = UiReader(self.redact, on_wait=lambda line: self._post_event("RunWaiting", line))
        progress = self._begin_apply(ui, plan or NO_CHANGES)
        if self.settings.op == "destroy" and self.environ.get("CAPTF_PROGRESS_RECORD"):
            ui.on_caught_up = DestroyProgress(self.environ, self.log).count
        failure = None
        try:
            self.runtime.step(self.settings.op, "apply", *self.locking, "-json", *arguments, ui=ui)
        except Failure as error:
            failure = error
        crashed, uploads = self.runtime.crashed, self.backend.unsaved_file() is not None
        # Neither runtime reports the forgotten half of a replacement in its machine-readable output.
        changes = plan.resources if plan else ()
        replaced = (self.redact(change.name) for change in changes if change.abandons_old_object)
        forgotten = [*ui.forgotten, *(name for name in replaced if not failure or name in ui.started)]
        self.result.changes = ui.changes
        self.result.forgotten = join_limited(list(dict.fromkeys(forgotten)), _FORGOTTEN_BYTES)
        if progress:
            progress.runtime_exited()
        saved = False
        try:
            saved = self._save_state(failure, progress)
        finally:
            if progress:
                progress.end(state_saved=saved and not crashed, unknown=ui.unknown_outcome)
        if self.settings.op == "apply" and self.result.verification:
            self.result.verification["providers"] = provider_list(self._providers_in_state())
        if failure:
            if ui.diagnostics and not (crashed or uploads or plan):
                self._attribute_early_failure(failure, ui)
            raise failure

    def _providers_in_state(self) -> set[str]:
        """Return the providers with an account that have resources, or else all that may have some."""
        installed = installed_providers(self.root)
        if installed and not self.runtime.interruption:
            with suppress(ApiError, PlanError):
                return {type_.provider for type_ in resource_types(self.backend.read()).values()}
        return installed

    def _attribute_early_failure(self, failure: Failure, ui: UiReader) -> None:
        """Report an apply that failed before it changed anything as a failure of `validate` or `plan`.

        This is for an apply that ran without a separate plan step.

        The manager assumes that the values of a failed `apply` step may be in use.
        """
        if not ui.began:
            self.runtime.raise_validation_errors()
        elif self.settings.op == "apply" and ui.refreshed and not ui.started:
            failure.step = "plan"
            self.result.steps[-1] = self.result.steps[-1]._replace(name=failure.step)

    def _progress(self) -> Progress | None:
        """Return the object that records the apply's progress on a Secret, or None if this Job records no progress."""
        settings = self.settings
        if settings.op != "apply" or not settings.attempt_record:
            return None
        job_uid = self.expected_job_uid and self.environ.get(origin.JOB_UID_VARIABLE, "")
        sidecar = Sidecar.of(self.environ)
        return Progress(sidecar, settings.attempt_record, settings.job_name, self.log, job_uid)

    def _begin_apply(self, ui: UiReader, plan: Plan) -> Progress | None:
        """Write the start of the apply, and the resources that it will create, to the progress annotation.

        `ui`, the parser of Terraform's `-json` output, then keeps that annotation up to date.

        Raises:
            Failure: the start could not be recorded, so the apply must not run.
        """
        side_effects = SideEffects([Path(self.settings.module), self.root.parent / ".terraform" / "modules"])
        try:
            if self.runtime.interruption or (progress := self._progress()) is None:
                return None

            def plan_creation(address: str, replaces: bool) -> None:
                if side_effects.outside_state(address):
                    progress.plan_creation(address, replaces)

            for change in plan.resources:
                if "create" in change.actions:
                    plan_creation(self.redact(change.name), len(change.actions) > 1)
            progress.begin()
        except (ApiError, RecordMismatchError) as error:
            text = f"the start of the apply could not be recorded, so nothing was applied: {error}"
            raise Failure("step", "apply", text) from None
        ui.on_plan_create, ui.on_create, ui.on_caught_up = plan_creation, progress.creating, progress.count
        return progress

    def _save_state(self, failure: Failure | None = None, progress: Progress | None = None) -> bool:
        """Upload a Terraform state that exists only in the pod, and return whether the stored state is current.

        Args:
            failure: the failure of the step that wrote the state, if it failed.
            progress: the apply's progress record, to which the cause of a delayed upload is written.

        Raises:
            Failure: the upload failed after a successful step.
        """
        if (path := self.backend.unsaved_file()) is None:
            return True

        def on_delay(cause: str) -> None:
            if progress:
                progress.state_not_saved(self.redact(cause))
            self._post_event(
                "RunWaiting", f"The state is not saved yet: {cause}. Retrying until the Job's deadline"
            )

        try:
            self.backend.save(path, on_delay)
        except UploadError as error:
            self.result.unsaved_state = cause = self.redact(str(error))
            self.log.error("the local copy of the state could not be uploaded and is lost", reason=cause)
            if progress:
                progress.state_not_saved(cause)
            if failure is None:
                raise Failure("step", UPLOAD_STEP, f"the state could not be saved: {cause}") from None
            return False
        self.log.info("the local copy of the state was uploaded")
        if failure:
            # The manager joins the lines with semicolons, so this one is a clause without a period.
            failure.tail = f"the runner saved the state of this run afterwards\n{failure.tail}"
        return True


def _read_key(path: str) -> bytes:
    """Read the HMAC key for plan hashes. Raise `PrepareError` if it is missing or too short."""
    try:
        key = Path(path).read_bytes()
        if len(key) >= _MIN_KEY_BYTES:
            return key
        problem = f"{path} holds {len(key)} bytes, but at least {_MIN_KEY_BYTES} are required"
    except OSError as error:
        problem = f"{path}: {error.strerror}" if path else "--plan-key-file is empty"
    raise PrepareError(f"the plan key could not be read: {problem}")

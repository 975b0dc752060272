"""One run: check the image, prepare the directory, drive the runtime step by step, leave the result.

Guarantees:

- A result document is written on every path, also after a signal and after an error of the runner itself.
- The steps of an operation run in order; the first that fails ends the run.
- After a signal no further step starts, except the rescue of a state that the runtime could not store.
- Nothing that a command prints reaches the log without passing the redactor; a plan document reaches neither
  the log nor the disk.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any

from captf_controllers.runner import restoration
from captf_controllers.runner.arguments import drop_undeclared, rejected
from captf_controllers.runner.diagnostics import TAIL_LIMIT, UiReader
from captf_controllers.runner.document import Failure, Result, leave, tenths
from captf_controllers.runner.events import post
from captf_controllers.runner.flags import Settings
from captf_controllers.runner.layout import LayoutError, check_module, check_runtime
from captf_controllers.runner.lines import Capture
from captf_controllers.runner.log import Log
from captf_controllers.runner.plan import NO_CHANGES, Plan, PlanError, parse_plan
from captf_controllers.runner.process import Interruption
from captf_controllers.runner.progress import DestroyProgress, Progress
from captf_controllers.runner.redaction import Redactor, add_environment, add_inputs, add_plan
from captf_controllers.runner.runtime import Runtime
from captf_controllers.runner.service_account import ApiError, ServiceAccount
from captf_controllers.runner.state_secrets import StateSecrets
from captf_controllers.runner.text import listed
from captf_controllers.runner.workspace import PrepareError, drop_checksums, prepare, write_private

# The plan is parsed in memory; one beyond this would endanger the container's limit.
MOST_PLAN_BYTES = 128 << 20

_SHORTEST_KEY = 32
_FORGOTTEN_BYTES = 320
_VARIABLES = "-var-file=terraform.tfvars.json"
_NOT_HELD = ("state is already unlocked", "does not match existing lock")
# What has not been done when a run did not begin, and what nobody knows when it ran on another state.
_EXPECTED = {
    "apply": ("applied", "what there was before the apply, it did not find, and may have made a second time"),
    "plan": ("planned", "the plan says nothing"),
    "refresh": ("refreshed", "what the refresh found says nothing"),
    "drift": ("checked", "what the check found says nothing"),
    "destroy": ("destroyed", "what the destroy removed is not known"),
}


def execute(settings: Settings, environ: Mapping[str, str], interruption: Interruption, log: Log) -> int:
    """Runs the operation, writes the result and returns the exit status, 0 or 1."""
    started, redactor, runtime = time.monotonic(), Redactor(), None
    result = Result(settings.op, settings.image, Path(settings.providers).is_dir(), settings.command)
    add_environment(redactor, environ)
    try:
        check_module(settings.module)
        check_runtime(settings.command[0])
        workspace = prepare(settings, environ, log)
        add_inputs(redactor, workspace.root)
        runtime = Runtime(settings, workspace, interruption, redactor, log, result.steps)
        Run(runtime, environ, result).operate()
    except LayoutError as error:
        result.error = Failure("image-layout", None, str(error))
    except PrepareError as error:
        result.error = Failure("step", "prepare", str(error))
    except Failure as error:
        result.error = error
    except Exception as error:  # noqa: BLE001 - a result must be left whatever happens in here
        # The text of an unexpected error may hold values; its type is enough to find it.
        text = f"the runner failed with an unexpected {type(error).__name__}"
        result.error = Failure("step", runtime.current if runtime else "prepare", text)
    # The result comes before the last word: the grace period may be short.
    written = leave(settings.result, result, log, redactor.redact)
    told = {"op": settings.op, "seconds": tenths(time.monotonic() - started)}
    if written and result.error is None:
        log.info("run finished", exit=0, **told)
        return 0
    why = result.error or Failure("result", None, "")
    log.error("run finished", exit=1, kind=why.kind, step=why.step, reason=redactor.redact(why.tail), **told)
    return 1


class Run:
    """The steps of each operation. Whatever ends a run early is raised as a `Failure`."""

    def __init__(self, runtime: Runtime, environ: Mapping[str, str], result: Result) -> None:
        self.runtime, self.environ, self.result = runtime, environ, result
        self.settings = settings = runtime.settings
        self.log, self.redact, self.root = runtime.log, runtime.redactor.redact, runtime.workspace.root
        self.locking = ("-input=false", "-no-color", settings.lock_timeout_argument)
        self.saved_plan = str(self.root.parent / f"{settings.op}.tfplan")
        self.guarded = settings.op == "apply" and bool(settings.guard_deletes or settings.expect_plan)
        self.key = _read_key(settings.plan_key_file) if self.guarded or settings.op == "plan" else b""
        self.backup = self.root.parent / "restore.tfstate"
        if settings.op == "restore":
            self.pieces = restoration.pieces(Path(settings.config), settings.restore_chunks)
            try:
                write_private(self.backup, restoration.assemble(self.pieces)[0])
            except OSError as error:
                raise PrepareError(f"the restored state cannot be written: {error.strerror}") from None

    def operate(self) -> None:
        self._announce()
        self._initialise()
        match self.settings.op:
            case "apply":
                self._apply()
                self._expect_state()
            case "destroy":
                self._destroy()
                self._expect_state()
            case "refresh":
                self._refresh()
            case "drift":
                self._refresh()
                self.result.drift = self._plan("-refresh=false").drift()
            case "plan":
                self.result.plan = self._plan().summarise(self.key)
            case "restore":
                self._restore()

    def _announce(self) -> None:
        op, image = self.settings.op, self.settings.image
        self.result.runtime_version = self.runtime.version()
        runtime = f"runtime version {self.result.runtime_version or 'unknown'}"
        self.log.info("run started", op=op, image=image, runtime=runtime)
        self._tell("RunStarted", self.redact(f"Run of {op} with {image or 'an unnamed image'}, {runtime}"))

    def _tell(self, reason: str, note: str) -> None:
        post(self.settings, reason, note, self.environ, self.log)

    def _initialise(self) -> None:
        lock, present = self.settings.force_unlock, self._look(before=True)
        claimed = self._claim_state(present or ())
        if present is not None:
            self._compare(claimed, before=True)
        if self.settings.op == "restore":
            self._put_backup_in_place()
        elif lock and self._secrets and not claimed:
            self._release_first_lock(self._secrets)
        backend = (f"-backend-config={value}" for value in self.settings.backend_config)
        self.runtime.step("init", "init", *self.locking, *backend)
        drop_checksums(self.root)
        if lock:  # that somebody else has released or taken it since is no failure
            self.runtime.step("force-unlock", "force-unlock", "-force", lock, harmless=_NOT_HELD)
        if not claimed:  # `init` has made it
            self._claim_state()

    def _apply(self) -> None:
        if not self.guarded:
            self._change("-auto-approve", _VARIABLES)
            return
        plan, expected, allowed = self._plan(), self.settings.expect_plan, self.settings.allow_deletes_hash
        if expected and (summary := plan.summarise(self.key))["hash"] != expected:
            self.result.plan = summary
            raise Failure(
                "plan-changed",
                None,
                f"The plan is not the approved one any more: approved was {expected}, now it is "
                f"{summary['hash']}. Nothing was applied; review and approve the new plan.",
            )
        approved = expected or (allowed and allowed == self.settings.inputs_hash)
        if not approved and (changes := plan.needing_approval()):
            self.result.plan = plan.summarise(self.key)
            does = "destroys" if all("delete" in change.actions for change in changes) else "changes"
            text = f"The plan {does} {len(changes)} resource{'s' if changes[1:] else ''} and nobody approved that: "
            entries = [self.redact(str(change)) for change in changes]
            raise Failure("blocked", None, text + listed(entries, TAIL_LIMIT - len(text)))
        if plan is NO_CHANGES:
            self.result.changes = {"add": 0, "change": 0, "destroy": 0}
        else:
            self._change(self.saved_plan)

    def _destroy(self) -> None:
        """Destroys, without the variables that the module does not declare: none is worth failing over.

        Other arguments that it rejects are a failure of `validate`, which tells the manager that no retry helps.
        """
        ui = UiReader(self.redact)
        try:
            self._save_plan("-destroy", "-json", ui=ui)
            if ui.forgotten and not self.settings.allow_forget:
                raise Failure(
                    "blocked",
                    None,
                    f"the module would forget {listed(ui.forgotten, _FORGOTTEN_BYTES)}, which would run on untracked. "
                    "Nothing was destroyed; to accept that and destroy the rest, annotate the object with "
                    "captf.io/allow-forget=true",
                )
            self._change(self.saved_plan)
        except Failure as error:
            if not rejected(error.found):
                raise
            failed = self.result.steps.pop()
            dropped = drop_undeclared(self.root, error.found)
            if not dropped:
                error.step = "validate"
                self.result.steps.append(failed._replace(name=error.step))
                raise
            self.log.warning("variables that the module does not declare are dropped", names=dropped)
            self._destroy()

    def _refresh(self) -> None:
        self.runtime.step(
            "apply-refresh-only", "apply", *self.locking, "-refresh-only", "-auto-approve", _VARIABLES
        )
        self._expect_state()

    def _restore(self) -> None:
        captured, expected = Capture(), self.settings.restore_resources
        timeout = self.settings.lock_timeout_argument
        self.runtime.step("state-push", "state", "push", "-force", timeout, str(self.backup))
        self.runtime.step("state-list", "state", "list", capture=captured)
        listing = captured.take()
        self.runtime.printer("stdout").feed(listing)
        if expected > 0 and not restoration.managed_count(listing.decode("utf-8", "replace")):
            self.runtime.reject(
                f"the restored state lists 0 managed resources, the backup was made of {expected}"
            )

    def _save_plan(self, *extra: str, ui: UiReader | None = None) -> bool:
        """Plans, and says whether there are changes."""
        arguments = (*self.locking, "-detailed-exitcode", *extra, _VARIABLES, f"-out={self.saved_plan}")
        try:
            return self.runtime.step("plan", "plan", *arguments, ui=ui) != 0
        except Failure:
            self.runtime.blame_configuration()
            raise

    def _plan(self, *extra: str) -> Plan:
        if not self._save_plan(*extra):
            return NO_CHANGES
        captured = Capture(MOST_PLAN_BYTES)
        self.runtime.step("show-json", "show", "-json", "-no-color", self.saved_plan, capture=captured)
        if captured.overflowed:
            self.runtime.reject(f"the plan document is larger than {MOST_PLAN_BYTES} bytes")
        try:
            plan = parse_plan(captured.take())
        except PlanError as error:
            self.runtime.reject(str(error))
        add_plan(self.runtime.redactor, plan.document)
        return plan

    def _change(self, *arguments: str) -> None:
        """Applies or destroys, and rescues a state that was not stored."""
        errored = self.root / "errored.tfstate"
        had_errored = errored.exists()
        ui = UiReader(self.redact, on_wait=lambda line: self._tell("RunWaiting", line))
        if (progress := self._begin_apply()) is not None:
            ui.on_create, ui.on_caught_up = progress.creating, progress.count
        elif self.settings.op == "destroy" and (record := self.environ.get("CAPTF_PROGRESS_RECORD")):
            ui.on_caught_up = DestroyProgress(self.environ, record, self.settings.job_name, self.log).count
        stored = False
        try:
            self.runtime.step(self.settings.op, "apply", *self.locking, "-json", *arguments, ui=ui)
            stored = True
        except Failure:
            orderly = not self.runtime.broke_down
            stored = (had_errored or not errored.exists() or self._rescue(errored)) and orderly
            if orderly and ui.diagnostics and not (ui.began or self.guarded or errored.exists()):
                self.runtime.blame_configuration()
            raise
        finally:
            self.result.changes, self.result.forgotten = ui.changes, listed(ui.forgotten, _FORGOTTEN_BYTES)
            if progress is not None and stored:
                progress.end(ui.unanswered)

    def _begin_apply(self) -> Progress | None:
        """Records that the apply begins, or fails the run; None where it was given no record."""
        record, namespace = self.settings.attempt_record, self.environ.get("KUBE_NAMESPACE", "")
        if self.settings.op != "apply" or not record or self.runtime.interruption:
            return None
        try:
            progress = Progress(
                ServiceAccount.of(self.environ), namespace, record, self.settings.job_name, self.log
            )
            progress.begin()
        except ApiError as error:
            text = f"what an apply creates could not be recorded, so nothing was applied: {error}"
            raise Failure("step", "apply", text) from None
        return progress

    def _rescue(self, errored: Path) -> bool:
        """Pushes the state that the runtime could only save locally, even after an interruption; True if it did."""
        self.log.warning("the runtime could not store its state, pushing the local copy", file=errored.name)
        timeout = self.settings.lock_timeout_argument
        try:
            self.runtime.step("state-push", "state", "push", timeout, str(errored), sheltered=True)
        except Failure:
            self.log.error("the local copy of the state could not be pushed: the new state is lost")
            return False
        return True

    # What the runtime cannot do about its state

    @cached_property
    def _secrets(self) -> StateSecrets | None:
        """The Secrets of the state; None where it is not kept in this cluster."""
        try:
            return StateSecrets.of(ServiceAccount.of(self.environ), self.settings.backend_config)
        except ApiError as error:
            self.log.warning("the present state is not looked at", reason=str(error))
            return None

    def _claim_state(self, present: Sequence[dict[str, Any]] = ()) -> list[dict[str, Any]]:
        try:
            return self._secrets.claim(present) if self._secrets else []
        except ApiError as error:
            raise Failure("step", "init", f"{error}; nothing was changed") from None

    def _release_first_lock(self, secrets: StateSecrets) -> None:
        """Releases a stale lock on a state that does not exist yet.

        An `init` that is killed while it makes the first state leaves one. The next `init` would wait for it, and no
        runtime releases a lock before it is initialised.
        """
        try:
            secrets.release_lock(self.settings.force_unlock)
        except ApiError as error:
            self.log.warning("the lock on the missing state is left as it is", reason=str(error))

    def _expect_state(self) -> None:
        if (present := self._look()) is not None:
            self._compare(present)

    def _look(self, *, before: bool = False) -> list[dict[str, Any]] | None:
        """The Secrets of the state, where the run was started for a certain one.

        No run begins, and no destroy counts, without this look; what any other run has done stands.
        """
        if not self.settings.state_lineage or self.settings.op == "restore" or self._secrets is None:
            return None
        try:
            return self._secrets.present()
        except ApiError as error:
            if before or self.settings.op == "destroy":
                raise self._in_vain(str(error), before) from None
            self.log.warning("the state is not looked at again", reason=str(error))
            return None

    def _compare(self, present: list[dict[str, Any]], *, before: bool = False) -> None:
        """Fails the run unless the state is the one which it was started for.

        A runtime takes a missing state for an empty one: a destroy removes nothing and is content, an apply
        makes everything a second time, and a refresh stores a state that lists nothing.
        """
        if self._secrets and (lineage := self._secrets.lineage(present)) != self.settings.state_lineage:
            what = "drift check" if self.settings.op == "drift" else self.settings.op
            found = "it cannot be read" if lineage is None else "another one is in its place"
            text = f"the state is not the one that the {what} was started for"
            raise self._in_vain(f"{text}: {found if present else 'it is missing'}", before)

    def _in_vain(self, why: str, before: bool) -> Failure:
        done, unknown = _EXPECTED[self.settings.op]
        return Failure("step", self.settings.op, f"{why}; {f'nothing was {done}' if before else unknown}")

    def _put_backup_in_place(self) -> None:
        """Writes the backup over a state that is missing or that no runtime could read.

        Does nothing over a state that reads: pushing over that is the runtime's own work, under its lock.
        """
        secrets, settings = self._secrets, self.settings
        if secrets is None or self.runtime.interruption:
            return
        try:
            present = secrets.present()
            if secrets.lineage(present) is not None:
                return
            if (holder := secrets.lock_holder()) not in ("", settings.force_unlock):
                raise PrepareError(f"the state cannot be read and is locked by {holder}: nothing was written")
            self.log.info("the backup takes the place of the state", unreadable=len(present))
            secrets.replace(present, self.pieces)
        except ApiError as error:
            raise PrepareError(str(error)) from None


def _read_key(path: str) -> bytes:
    """The key of plan fingerprints. A hash is never made without one."""
    try:
        key = Path(path).read_bytes()
        if len(key) >= _SHORTEST_KEY:
            return key
        problem = f"{path} holds {len(key)} bytes, want at least {_SHORTEST_KEY}"
    except OSError as error:
        problem = f"{path}: {error.strerror}" if path else "--plan-key-file is empty"
    raise PrepareError(f"the plan key could not be read: {problem}")

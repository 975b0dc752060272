"""``captf logs``, which prints the log of a run from its pod, or from the copy that a failed run saved.

The log goes to standard output, and the notices about it go to standard error.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import click

from captf_controllers.api.owner import Owner
from captf_controllers.cli.connection import Connection, one_line
from captf_controllers.cli.pasting import pasteable_text
from captf_controllers.cli.target import Target
from captf_controllers.cli.watching import INTERVAL
from captf_controllers.jobs.attachments import SavedLog, read_debug_log, read_saved_log
from captf_controllers.jobs.outcomes import collect_finished
from captf_controllers.jobs.stuck import find_start_blocker
from captf_controllers.jobs.views import (
    SOURCE_CONTAINER,
    JobView,
    PodFacts,
    active_job,
    find_job,
    list_jobs,
    list_pods,
    newest_pod,
)
from captf_controllers.json_paths import mapping_at
from captf_controllers.runner.terraform.lines import LineSplitter
from captf_controllers.text import printable
from captf_runtime.client.errors import ApiError, BadRequest, Forbidden, NotFound, TransportError
from captf_runtime.objects import Object

#: The number of consecutive failed reads after which reading a log fails.
_MAX_INTERRUPTIONS: Final = 5
#: The kubelet returns this text with status 200 if the container runtime has already removed the log.
_REMOVED_BY_KUBELET: Final = "unable to retrieve container logs for "


def show_logs(connection: Connection, target: Target, *, follow: bool, failed: bool, tail: int) -> None:
    """Print the log of the object's current or last run, or with `failed` the log of its last failed run.

    With `follow`, wait until the pod has started, and return when the run has ended. The output starts with the
    last `tail` lines, or with all if that is negative.

    Raises:
        click.ClickException: there is no such run, or its log is not available.
    """
    obj = connection.get(target)
    logs = _Logs(connection, target, Owner.of(obj), tail)
    jobs = list_jobs(connection.client, connection.namespace, target.kind, target.name, uid=logs.owner.uid)
    if failed:
        logs.print_last_failure(jobs)
    else:
        logs.print_last_run(obj, jobs, follow=follow)


def show_debug_log(connection: Connection, target: Target, operation: str, *, tail: int) -> None:
    """Print Terraform's debug log of the object's last run of an operation.

    Raises:
        click.ClickException: no such run has saved a debug log.
    """
    saved = read_debug_log(connection.client, Owner.of(connection.get(target)), operation)
    if saved is None:
        raise click.ClickException(
            f"{target.short} has no debug log of the operation {operation}. Set spec.jobs.logLevel to Debug, and "
            "wait until the next such Job has ended"
        )
    part = "the end of the debug log" if saved.truncated else "the debug log"
    _notice(f"Showing {part} of Job {saved.job}. It may contain credentials: review it before you share it.")
    _print_end(saved.text, tail)


@dataclass(frozen=True, slots=True)
class _Logs:
    connection: Connection
    target: Target
    owner: Owner
    tail: int

    def print_last_run(self, obj: Object, jobs: list[JobView], *, follow: bool) -> None:
        last_run = mapping_at(obj, "status", "lastRun")
        name = last_run.get("job", "")
        # The status lags behind a Job that is not recorded yet, and it outlives a Job that was deleted.
        newer = (job for job in jobs if not job.is_recorded or not name)
        if (
            job := active_job(jobs)
            or next(newer, None)
            or next((job for job in jobs if job.name == name), None)
        ):
            self._print_job(job, follow=follow)
            return
        saved = self._saved() if "error" in last_run or not name else None
        if saved and name in ("", saved.job):
            self._print_saved(saved)
        elif name:
            raise _unavailable(name, "the Job was deleted, and the run saved no log")
        else:
            short = self.target.short
            raise click.ClickException(
                pasteable_text(
                    f"{short} has no run yet. To see why: captf why {short} -n {self.owner.namespace}"
                )
            )

    def print_last_failure(self, jobs: list[JobView]) -> None:
        finished = collect_finished(self.connection.client, jobs)
        job = next((one.job for one in finished if not one.succeeded and not one.waits_for_approval), None)
        saved = self._readable_saved() if job else self._saved()
        # A run that was killed, for example because it ran out of memory, has a pod but no saved log.
        if job and (not saved or saved.job_uid == job.uid or (saved.time and saved.time < job.created)):
            self._print_job(job, follow=False)
        elif saved:
            self._print_saved(saved)
        else:
            raise click.ClickException(f"{self.target.short} has no failed run whose log is available")

    def _print_job(self, job: JobView, *, follow: bool) -> None:
        _notice(f"{job.op} Job {job.name} ({job.phase.value})")
        pod = self._started_pod(job, wait=follow)
        if pod and self._print_pod(job, pod, follow=follow):
            return
        saved = self._saved()
        if saved and saved.job_uid == job.uid:
            self._print_saved(saved)
            return
        current = self._reread(job)
        if current and current.stop and current.stop.detail:
            raise _unavailable(job.name, f"the Job was stopped: {current.stop.detail}")
        pod = self._pod(job)
        if pod and pod.kill_reason:
            raise _unavailable(job.name, f"the Job failed: {pod.kill_reason}")
        if pod is None or not pod.source_ever_started:
            raise _unavailable(job.name, "its pod never started or was deleted, and the run saved no log")
        if current and not current.is_finished and not pod.ended and not follow:
            raise _no_log_yet(job.name, "its pod has started, but has printed nothing yet")
        raise _unavailable(
            job.name, f"the log of pod {pod.name} is empty or was removed, and the run saved no log"
        )

    def _started_pod(self, job: JobView, *, wait: bool) -> PodFacts | None:
        """Return the Job's pod once its module container has started, or None if the Job has ended without one."""
        current, reported = self._reread(job), ""
        while True:
            pod = self._pod(job)
            if pod and pod.source_ever_started:
                return pod
            if current is None or current.is_finished:
                return None
            blocker = find_start_blocker(current, [pod] if pod else [], self.connection.clock.now())
            cause = blocker.detail if blocker else "its pod has not started yet"
            if not wait:
                raise _no_log_yet(job.name, cause)
            if cause != reported:
                _notice(f"Waiting for Job {job.name}: {cause}")
                reported = cause
            self.connection.pause(INTERVAL)
            current = self._reread(job)

    def _print_pod(self, job: JobView, pod: PodFacts, *, follow: bool) -> bool:
        """Print the log of a pod, and return whether there was one.

        A proxy or the kubelet can end a stream at any time. With `follow`, the log is therefore read again, without
        repeating any line, until one read has started after the end of the container.
        """
        printed = interruptions = 0
        skipped = 0 if self.tail < 0 else None
        current: PodFacts | None = pod
        while current is not None:
            ended = not follow or current.ended or (latest := self._reread(job)) is None or latest.is_finished
            try:
                if skipped is None:
                    skipped = sum(1 for _ in self._lines(pod, follow=False)) - self.tail
                for number, line in enumerate(self._lines(pod, follow=not ended)):
                    if number == 0 and line.startswith(_REMOVED_BY_KUBELET):
                        return printed > 0
                    if number >= max(printed, skipped):
                        click.echo(printable(line))
                    printed = max(printed, number + 1)
                    # Load balancers close the connection of a run that is quiet for a long time.
                    if not ended:
                        interruptions = 0
                if ended:
                    break
            except (NotFound, BadRequest):  # The pod or its container no longer exists.
                break
            except ApiError as error:
                interruptions += 1
                if not isinstance(error, TransportError) or interruptions == _MAX_INTERRUPTIONS:
                    # The node may be gone while its pod object still exists.
                    if not printed and (saved := self._readable_saved()) and saved.job_uid == job.uid:
                        return False
                    raise
            if (current := self._pod(job)) and not current.ended:
                self.connection.pause(INTERVAL)
        return printed > 0

    def _lines(self, pod: PodFacts, *, follow: bool) -> Iterator[str]:
        """Yield the lines of a pod's log. With `follow`, an unfinished last line is left to the next read."""
        lines: list[str] = []
        splitter, client = LineSplitter(lines.append), self.connection.client
        for data in client.stream_logs(
            pod.name, self.owner.namespace, container=SOURCE_CONTAINER, follow=follow
        ):
            splitter.feed(data)
            yield from lines
            lines.clear()
        if not follow:
            splitter.close()
            yield from lines

    def _pod(self, job: JobView) -> PodFacts | None:
        pods = list_pods(self.connection.client, job.namespace, job.name)
        return newest_pod(pod for pod in pods if pod.job_uid == job.uid)

    def _reread(self, job: JobView) -> JobView | None:
        found = find_job(self.connection.client, job.namespace, job.name)
        return found if found and found.uid == job.uid else None

    def _print_saved(self, saved: SavedLog) -> None:
        _notice(f"Showing the saved end of the log of failed Job {saved.job}. Earlier lines may be missing.")
        _print_end(saved.text, self.tail)

    def _saved(self) -> SavedLog | None:
        return read_saved_log(self.connection.client, self.owner)

    def _readable_saved(self) -> SavedLog | None:
        with suppress(Forbidden):
            return self._saved()
        return None


def _no_log_yet(job: str, cause: str) -> click.ClickException:
    return click.ClickException(one_line(f"Job {job} has no log: {cause}. To wait for it, add --follow"))


def _unavailable(job: str, cause: str) -> click.ClickException:
    return click.ClickException(one_line(f"the log of Job {job} is not available: {cause}"))


def _print_end(text: str, tail: int) -> None:
    lines = text.removesuffix("\n").split("\n")
    if tail:
        click.echo("\n".join(lines if tail < 0 else lines[-tail:]))


def _notice(text: str) -> None:
    click.echo(one_line(text), err=True)

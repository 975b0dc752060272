"""The rules of `--thin`, over histories with gaps, wrong clocks, and Clusters that come and go."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

from hypothesis import example, given, settings
from hypothesis import strategies as st

from captf_controllers.backup import retention
from captf_controllers.backup.file_format import Header
from captf_runtime.objects import format_time

MINUTE = timedelta(minutes=1)
HOUR = timedelta(hours=1)
DAY = timedelta(days=1)


class Timer:
    """Thins after each backup, and remembers the deleted files too. All Clusters have the same name."""

    def __init__(self) -> None:
        self.now = datetime(2026, 1, 31, 12, tzinfo=UTC)
        self.history: list[tuple[Path, datetime, set[str]]] = []
        self.files: dict[Path, Header] = {}

    def run(self, after: timedelta, uids: set[str], times: int = 1, namespace: str = "team") -> Path:
        for _ in range(times):
            self.now += after
            file = Path(str(len(self.history)))
            replaced = self.last_files_of_returning_clusters(uids)
            self.history.append((file, self.now, uids))
            self.files[file] = Header(
                taken_at=format_time(self.now), live={namespace: dict.fromkeys(uids, "prod")}
            )
            expired = self.files.keys() - retention.kept_files(self.files)
            assert len(expired - replaced) <= 4, (
                "A run displaces at most one file for each rule, and the last file of each returning Cluster."
            )
            for one in expired:
                del self.files[one]
        return file

    def last_files_of_returning_clusters(self, uids: set[str]) -> set[Path]:
        """Return the last file of each of these Clusters that an earlier backup has, but the newest one lacks."""
        last = {uid: file for file, _, live in self.history for uid in live & uids}
        return {file for file in last.values() if file != self.history[-1][0]}

    def needed(self) -> set[Path]:
        """Apply the documented rules to the whole history."""
        hours, days, clusters = {}, {}, {}
        for file, time, uids in reversed(self.history):
            hours.setdefault((time.date(), time.hour), file)
            days.setdefault(time.date(), file)
            clusters = dict.fromkeys(uids, file) | clusters
        newest = [file for file, _, _ in self.history[-60:]]
        return {*newest, *[*hours.values()][:48], *[*days.values()][:30], *clusters.values()}


phases = st.tuples(
    st.sampled_from([timedelta(), 40 * DAY, 3650 * DAY, -3650 * DAY, -2 * DAY, -HOUR]),
    st.sampled_from([MINUTE, timedelta(), 25 * MINUTE, 7 * HOUR, DAY]),
    st.sets(st.sampled_from("abcde")),
    st.sampled_from([70, 1, 25]),
)


@settings(max_examples=25)
@given(st.lists(phases, min_size=3, max_size=8))
@example(
    # Five ended Clusters are live again in one backup, which replaces the last file of each.
    [
        *[(timedelta(), timedelta(), {uid}, 1) for uid in "abcde"],
        (timedelta(), timedelta(), set(), 70),
        (timedelta(), timedelta(), set("abcde"), 1),
    ]
)
def test_folder_has_exactly_the_needed_files(
    history: list[tuple[timedelta, timedelta, set[str], int]],
) -> None:
    timer = Timer()
    for jump, interval, uids, times in history:
        timer.now += jump
        timer.run(interval, uids, times)
        assert timer.files.keys() == timer.needed()


def test_only_the_last_100_files_of_ended_clusters_stay() -> None:
    timer = Timer()
    files = [timer.run(timedelta(), {"lasting", f"a{number}", f"b{number}"}) for number in range(110)]
    timer.run(timedelta(), {"lasting"}, times=60)
    assert retention.ended_clusters(timer.files) == {file: ["team/prod"] * 2 for file in files[10:]}
    assert len(timer.files) == 160


def test_namespace_that_deletes_many_clusters_displaces_only_its_own_files() -> None:
    timer = Timer()
    quiet = [timer.run(timedelta(), {uid}, namespace="quiet") for uid in "abc"]
    busy = [timer.run(timedelta(), {str(number)}) for number in range(150)]
    timer.run(timedelta(), set())
    assert list(retention.ended_clusters(timer.files)) == quiet + busy[-97:]


def test_many_ended_namespaces_leave_room_for_recent_deletions() -> None:
    timer = Timer()
    old = [timer.run(timedelta(), {str(number)}, namespace=f"test-{number}") for number in range(110)]
    recent = [timer.run(timedelta(), {uid}) for uid in "abc"]
    timer.run(timedelta(), set())
    assert list(retention.ended_clusters(timer.files)) == old[-97:] + recent


def test_lost_namespace_keeps_its_last_file_with_retained_states() -> None:
    timer = Timer()
    live = timer.run(timedelta(), {"a"})
    retained = timer.run(timedelta(), set(), times=3)
    timer.run(timedelta(), {"b"}, times=70, namespace="other")
    assert retention.ended_clusters(timer.files) == {live: ["team/prod"], retained: ["namespace team"]}


def test_files_without_a_list_of_clusters_stay_while_a_namespace_is_skipped() -> None:
    files = {Path(str(number)): Header() for number in range(70)}
    assert len(retention.kept_files(files | {Path("new"): Header(live={}, skipped=("team",))})) == 71
    assert len(retention.kept_files(files | {Path("new"): Header(live={})})) == 60

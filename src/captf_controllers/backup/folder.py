"""Writes, finds, reads and deletes the backup files of a folder. Files with other names are never touched.

A folder can have the files of several management clusters, after a restore or by mistake. `Header.source` distinguishes
them. A file without a source is from v0.8.0, or a user has reformatted it.
"""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

import msgspec

from captf_controllers.backup import file_format, retention, succession, unpacking
from captf_controllers.backup.contents import describes_infrastructure
from captf_controllers.backup.errors import BackupError
from captf_controllers.backup.file_format import MAX_BYTES, MAX_GIB, Backup, Header
from captf_runtime.objects import format_time

_NAME_FORMAT: Final = "captf-backup-%Y%m%dT%H%M%SZ.json"
#: A file that a user has compressed or encrypted counts as a backup, but is never deleted.
_NAME: Final = re.compile(r"(captf-backup-\d{8}T\d{6}Z\.json)(\.(gz|zst|xz|bz2|age|gpg))?")
#: The header has about 60 bytes for each Cluster.
_MAX_HEADER_BYTES: Final = 16 << 20
_PARTIAL_PREFIX: Final = ".captf-backup-"
_PARTIAL_SUFFIX: Final = ".partial"
#: A backup that has not written to its partial file for this long was killed.
_ABANDONED_SECONDS: Final = 3600


class OtherSources(NamedTuple):
    """The other management clusters that have files in a folder.

    Attributes:
        superseded: the sources of which a backup has taken over everything.
        unrelated: the newest file of each remaining source.
    """

    superseded: tuple[str, ...]
    unrelated: list[Path]


def backups_in(folder: Path) -> list[Path]:
    """Return the backup files of a folder, oldest first. Of two with the same time, the easier one to read is last."""
    times = _times_in(folder)
    return sorted(times, key=lambda path: (times[path], _is_plain(path), path.suffix == ".gz"))


def choose_file(path: Path) -> Path:
    """Return the newest backup of a folder. Any other path is returned unchanged.

    Raises:
        BackupError: the folder has no backup, or also those of a management cluster that the newest does not supersede.
    """
    if not path.is_dir():
        return path
    if not (found := backups_in(path)):
        raise BackupError(f"{path} has no file named captf-backup-<time>.json: specify the file itself")
    newest = found[-1]
    if len(_newest_by_source(found)) > 1 and (
        unrelated := _other_sources(found, read_file(newest)).unrelated
    ):
        raise BackupError(
            f"{path} has backups of several management clusters. Specify the file itself, or move the files of "
            f"the others to another folder. The newest of each are {', '.join(map(str, (newest, *unrelated)))}. "
            "To list the Clusters of a file, run captf check-backup FILE"
        )
    return newest


def other_sources(folder: Path, backup: Backup) -> OtherSources:
    """Compare a new backup with the files of other management clusters in the folder."""
    return _other_sources(backups_in(folder), backup)


def read_file(path: Path) -> Backup:
    """Read a backup from a path. Raises BackupError if it is damaged or too large."""
    with path.open("rb") as file:
        return read(file, str(path))


def read_header(path: Path) -> Header | None:
    """Read only the header of a backup. Return None if the file is damaged, encrypted or reformatted."""
    with path.open("rb") as file:
        return file_format.header_in(unpacking.first_line(file, _MAX_HEADER_BYTES))


def read(file: BinaryIO, name: str) -> Backup:
    """Read a backup from a file or a pipe. Raises BackupError if it is damaged or too large."""
    limit = f"{MAX_GIB} GiB, which is the limit for a backup"
    try:
        with suppress(OSError):  # A stream may have no descriptor.
            if os.fstat(file.fileno()).st_size > MAX_BYTES:
                raise unpacking.TooLargeError
        return file_format.decode(unpacking.read_text(file, MAX_BYTES))
    except unpacking.TooLargeError:
        problem = f"is larger than {limit}"
    except MemoryError:
        problem = f"does not fit into this computer's memory, and may be larger than {limit}"
    except BackupError as error:
        problem = str(error)
    raise BackupError(f"{name} {problem}")


def check_scope(folder: Path, namespace: str) -> None:
    """Check that a backup of this namespace displaces no backup of something else.

    Args:
        namespace: the namespace of the next backup, or "" for the whole management cluster.
    """
    found = list(filter(_is_plain, backups_in(folder)))
    header = _header_of(found[-1]) if found else None
    if header is not None and header.namespace != namespace:
        raise BackupError(
            f"{folder} has backups of {_scope(header.namespace)}: choose another folder for {_scope(namespace)}"
        )


def write(folder: Path, backup: Backup, now: datetime) -> Path:
    """Write a new file that only its owner can read, and return its path. The file appears only when it is complete."""
    descriptor, partial = tempfile.mkstemp(prefix=_PARTIAL_PREFIX, suffix=_PARTIAL_SUFFIX, dir=folder)
    try:
        with open(descriptor, "wb") as file:
            file.writelines(file_format.encode(backup))
            file.flush()
            os.fsync(file.fileno())
        path = _next_path(folder, now)
        os.replace(partial, path)
    except BaseException:
        Path(partial).unlink(missing_ok=True)
        raise
    _sync(folder)
    return path


def prune(folder: Path, keep: int | None) -> list[Path]:
    """Delete old backups of the management cluster that wrote the newest file, and return the deleted files.

    Files without a source count as its own, apart from the last good one of each other management cluster. The partial
    files of killed backups are deleted too.

    Args:
        keep: the number of files to keep, or None to thin them by the rules of `retention`.
    """
    sources = _own_files(folder)
    newest = max(sources)
    if keep is None:
        headers = _dated_headers(sources)
        expired = sorted(headers.keys() - retention.kept_files(headers))
    else:
        expired = list(sources)[:-keep]
    spared = _last_of_other_clusters([path for path in expired if not sources[path]], newest)
    deleted = [path for path in expired if path not in spared]
    for path in deleted:
        path.unlink(missing_ok=True)
    return deleted + _delete_abandoned(folder, newest)


def ended_clusters(folder: Path) -> dict[Path, list[str]]:
    """Return the files that thinning keeps as the last backup of a Cluster, with the names of these Clusters."""
    return retention.ended_clusters(_dated_headers(_own_files(folder)))


def _own_files(folder: Path) -> dict[Path, str]:
    """Return the source of each plain file that has the newest one's source or none, oldest first."""
    sources = {path: _source_of(path) for path in filter(_is_plain, backups_in(folder))}
    own = sources[max(sources)] if sources else ""
    return {path: source for path, source in sources.items() if source in (own, "")}


def _dated_headers(files: Iterable[Path]) -> dict[Path, Header]:
    """Return a header with a time for each file that can be opened.

    The time in the name is only a fallback. After one run with a date in the future, all later names have that date.
    """
    headers = {}
    for path in files:
        with suppress(OSError):
            header = read_header(path) or Header()
            taken_at = header.taken_at or format_time(_time_in(path.name))
            headers[path] = msgspec.structs.replace(header, taken_at=taken_at)
    return headers


def _delete_abandoned(folder: Path, newest: Path) -> list[Path]:
    """Delete the partial files of killed backups. Ages are measured from the newest file, on the same clock."""
    deleted = []
    for path in folder.glob(f"{_PARTIAL_PREFIX}*{_PARTIAL_SUFFIX}"):
        with suppress(OSError):  # Its backup has just finished, or it belongs to another user.
            if newest.stat().st_mtime - path.stat().st_mtime > _ABANDONED_SECONDS:
                path.unlink()
                deleted.append(path)
    return deleted


def _last_of_other_clusters(without_source: Sequence[Path], newest: Path) -> set[Path]:
    """Return the good files that share no object with a newer one, and those that cannot be opened."""
    if not without_source:
        return set()
    last = set()
    known = succession.uids_in(read_file(newest))
    for path in reversed(without_source):
        try:
            backup = _read_if_good(path)
        except OSError:
            last.add(path)
            continue
        if backup:
            uids = succession.uids_in(backup)
            if known.isdisjoint(uids):
                last.add(path)
            known |= uids
    return last


def _other_sources(files: Sequence[Path], backup: Backup) -> OtherSources:
    """Compare a backup with the newest good file of each other source.

    The headers pass each result on, because a successor's Clusters change later.
    """
    own = backup.header.source
    newest = _newest_by_source(files)
    related = {own, *backup.header.supersedes}
    if own in newest:
        related.update(_superseded_by(newest[own]))
    unrelated = []
    for source, path in newest.items():
        if source not in related and (found := _newest_good(files, source)):
            path, old = found
            if not succession.supersedes(backup, old):
                unrelated.append(path)
                continue
        related.update((source, *_superseded_by(path)))
    return OtherSources(tuple(sorted(related & newest.keys() - {own})), unrelated)


def _newest_by_source(files: Sequence[Path]) -> dict[str, Path]:
    """Return the last of the files for each source, beginning with the newest."""
    newest: dict[str, Path] = {}
    for path in reversed(files):
        newest.setdefault(_source_of(path), path)
    return newest


def _newest_good(files: Sequence[Path], source: str) -> tuple[Path, Backup] | None:
    # A folder can have thousands of encrypted files, and none of them can be decoded.
    for path in reversed([path for path in files if path.suffix in (".json", ".gz")]):
        with suppress(OSError):
            if _source_of(path) == source and (backup := _read_if_good(path)):
                return path, backup
    return None


def _read_if_good(path: Path) -> Backup | None:
    """Return the backup in a file, or None if it is damaged or has nothing that is worth restoring."""
    try:
        backup = read_file(path)
    except BackupError:
        return None
    return backup if any(map(describes_infrastructure, backup.objects)) else None


def _header_of(path: Path) -> Header | None:
    try:
        return read_header(path)
    except OSError:  # A timer has just deleted it, or it belongs to another user.
        return None


def _source_of(path: Path) -> str:
    return (_header_of(path) or Header()).source


def _superseded_by(path: Path) -> tuple[str, ...]:
    return (_header_of(path) or Header()).supersedes


def _next_path(folder: Path, now: datetime) -> Path:
    """Return a name that sorts last, even for two backups in one second or after the clock was set back."""
    taken = _times_in(folder).values()
    moment = max([now.astimezone(UTC), *(time + timedelta(seconds=1) for time in taken)])
    return folder / moment.strftime(_NAME_FORMAT)


def _times_in(folder: Path) -> dict[Path, datetime]:
    times = {}
    for path in folder.iterdir():
        if match := _NAME.fullmatch(path.name):
            with suppress(ValueError):
                times[path] = _time_in(match[1])
    return times


def _time_in(name: str) -> datetime:
    return datetime.strptime(name, _NAME_FORMAT).replace(tzinfo=UTC)


def _is_plain(path: Path) -> bool:
    return path.suffix == ".json"


def _sync(folder: Path) -> None:
    """Store the new name before older files are deleted. Some network file systems cannot sync a folder."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        with suppress(OSError):
            os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _scope(namespace: str) -> str:
    return f"namespace {namespace}" if namespace else "the whole management cluster"

"""Downloads binaries from a conda channel with py-rattler, which is part of the dev extra.

Run the coroutine functions of this module, and any others that await py-rattler, with `run_in_child`.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import traceback
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn, ParamSpec, TypeVar

if TYPE_CHECKING:
    from rich.progress import Progress

CHANNEL = "conda-forge"

P = ParamSpec("P")
T = TypeVar("T")


class PackageNotFoundError(OSError):
    """The channel is reachable, but has no matching package for the platform."""


@dataclass(frozen=True, slots=True)
class Build:
    """A build of a conda package for one platform."""

    file: str
    size: int
    sha256: str


def run_in_child(function: Callable[P, Coroutine[Any, Any, T]], *args: P.args, **kwargs: P.kwargs) -> T:
    """Run a module-level coroutine function in a child process, and return its result.

    py-rattler completes each `await` from a native thread that Python does not wait for. If the interpreter shuts
    down while that thread still runs Python code, the process crashes with SIGSEGV or SIGABRT
    (https://github.com/PyO3/pyo3-async-runtimes/issues/40). The child exits without shutting its interpreter down.

    Raises:
        OSError: A download failed, or the child process ended without a result.
    """
    connection, child_end = Pipe()
    with child_end:
        child = subprocess.Popen(
            # With -B, a full disk cannot leave truncated bytecode files behind.
            [sys.executable, "-B", "-P", "-c", f"from {__name__} import _child_main; _child_main()"],
            stdin=child_end.fileno(),
            env={**os.environ, "PYTHONPATH": os.pathsep.join(map(str, sys.path))},
            # Ctrl-C interrupts only this process. The child stops when the connection is closed.
            start_new_session=True,
        )
    try:
        connection.send((function, args, kwargs))
        result: T | OSError = connection.recv()
    except (EOFError, ConnectionError):
        raise OSError(
            f"the process that downloads conda packages exited with status {child.wait()}"
        ) from None
    finally:
        connection.close()
        child.wait()
    if isinstance(result, OSError):
        raise result
    return result


def _child_main() -> NoReturn:
    """Run the call that the parent sends over standard input, which is a socket, and send the result back."""
    parent: Connection[Any, Any] = Connection(sys.stdin.fileno())
    status = 1
    try:
        with suppress(asyncio.CancelledError, EOFError, BrokenPipeError):  # The parent closed the connection.
            parent.send(asyncio.run(_call(parent)))
            status = 0
    except Exception:  # noqa: BLE001 - os._exit would discard the traceback.
        traceback.print_exc()
    finally:
        os._exit(status)


async def _call(parent: Connection[Any, Any]) -> object:
    """Return the result of the parent's call, or an `OSError` if a download failed."""
    from rattler.exceptions import GatewayError

    function, args, kwargs = parent.recv()
    task = asyncio.ensure_future(function(*args, **kwargs))
    # The parent sends nothing more, so the connection becomes readable only when the parent closes it or dies.
    asyncio.get_running_loop().add_reader(parent.fileno(), task.cancel)
    try:
        return await task
    except OSError as error:
        return error
    except (RuntimeError, GatewayError) as error:
        return OSError(str(error))


async def newest(
    platform: str, specs: Iterable[str], cache: Path, channel: str = CHANNEL
) -> dict[str, Build]:
    """Return the channel's newest build of each package for a platform. Run it with `run_in_child`."""
    from rattler import Gateway, Subdir

    found = {}
    gateway = Gateway(cache_dir=cache)
    for spec in specs:
        [records] = await gateway.query([channel], [Subdir(platform)], [spec], recursive=False)
        if not records:
            raise PackageNotFoundError(f"{channel} has no {spec} for {platform}")
        record = max(records, key=lambda each: (each.version, each.build_number))
        found[spec] = Build(record.file_name, record.size or 0, (record.sha256 or b"").hex())
    return found


async def install_binaries(
    binaries: Mapping[Build, Sequence[str]], *, channel: str, platform: str, folder: Path, downloads: Path
) -> None:
    """Download the packages concurrently into `downloads`, and move the named binaries of each into `folder`."""
    from rattler import Channel
    from rich.console import Console
    from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn

    async def install(build: Build) -> None:
        archive = downloads / build.file
        await _download(f"{Channel(channel).base_url}{platform}/{build.file}", build, archive, progress)
        await _extract(archive, binaries[build], folder)

    console = Console(stderr=True)
    columns = (TextColumn("{task.description}"), BarColumn(), DownloadColumn())
    with Progress(*columns, console=console, transient=True, disable=not console.is_terminal) as progress:
        await asyncio.gather(*map(install, binaries))


async def _download(url: str, build: Build, archive: Path, progress: Progress) -> None:
    """Download a package to the file `archive`, and verify its hash."""
    from rattler import Client
    from rattler.package_streaming import download_to_writer

    task = progress.add_task(build.file.split("-h")[0], total=build.size)
    digest = sha256()
    with archive.open("wb") as output:

        class Writer:
            def write(self, chunk: bytes) -> None:
                output.write(chunk)
                digest.update(chunk)
                progress.advance(task, len(chunk))

        await download_to_writer(Client(), url, Writer())
    if digest.hexdigest() != build.sha256:
        raise OSError(
            f"{build.file} is corrupt: its SHA-256 is {digest.hexdigest()}, expected {build.sha256}"
        )


async def _extract(archive: Path, names: Sequence[str], folder: Path) -> None:
    """Unpack the named binaries next to the archive, and move each into `folder` when it is complete."""
    from rattler.package_streaming import PackageArchive

    package = await PackageArchive.from_path(archive)
    async for entry in package.stream():
        if entry.name.startswith("bin/") and entry.name[4:] in names:
            binary = archive.with_name(entry.name[4:])
            binary.write_bytes(await entry.read())
            binary.chmod(0o755)
            binary.replace(folder / binary.name)

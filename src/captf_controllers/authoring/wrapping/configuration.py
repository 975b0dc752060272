"""Finding the files of the configuration to wrap, in a local directory or a remote package."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.building.download_root import DownloadRoot
from captf_controllers.authoring.building.vendoring import VENDOR_DIRECTORY, installed_modules
from captf_controllers.authoring.checking.paths import file_reads
from captf_controllers.authoring.reading.source import Module, called_directory, module_tree, read_module
from captf_controllers.authoring.runtime import Runtime

_LINKS = Path("wrapped")


@dataclass(frozen=True)
class Configuration:
    """The module or root configuration to wrap.

    Attributes:
        modules: The configuration, and then the local modules that it calls.
        call: The arguments `source` and `version` of the wrapper's module call.
        location: Its directory in the image, relative to the wrapper. It is None for a module from a registry, which
            is never a root configuration.
        links: The target of each symbolic link that the wrapper needs. It is empty for a remote source.
    """

    modules: Sequence[Module]
    call: Mapping[str, str]
    location: Path | None
    links: Mapping[Path, Path]


@contextmanager
def open_configuration(
    source: str, version: str | None, runtime: Runtime | None, *, tofu: bool
) -> Iterator[Configuration]:
    """Read a local directory, or download a module source. Downloaded files exist until the block exits.

    Args:
        tofu: Whether to read the `*.tofu` files of a local directory.

    Raises:
        AuthoringError: The source cannot be downloaded or read.
    """
    if os.path.isdir(source):
        if version:
            raise AuthoringError("--version applies only to a module from a registry.")
        yield _local(Path(source).resolve(), tofu=tofu)
    elif source.startswith((".", "/")):
        raise AuthoringError(f"--wrap: the directory {source} does not exist.")
    elif runtime is None:
        raise AuthoringError(
            "Install terraform or tofu to download the module, or specify one with --runtime."
        )
    else:
        with TemporaryDirectory() as scratch:
            call = {"source": source} | ({"version": version} if version else {})
            yield _remote(call, runtime, Path(scratch).resolve())


def _local(directory: Path, *, tofu: bool) -> Configuration:
    """Link the directory and what it uses outside of itself, and keep their positions relative to each other.

    The build follows the links. The rest of the repository, such as other environments, stays out of the image.
    """
    modules = module_tree(read_module(directory, tofu=tofu), tofu=tofu, within=Path(directory.anchor))
    reads = (
        read for module in modules for read in file_reads(module) if not read.text.startswith(("~", "/"))
    )
    routes = [read.route(directory) for read in reads]
    files = {called_directory(*route) for route in routes}
    needed = {module.directory for module in modules} | {
        file for file in files if os.path.exists(file) and not directory.is_relative_to(file)
    }
    outermost = sorted(path for path in needed if needed.isdisjoint(path.parents))
    for module in modules:
        routes += [(module.directory, source.text) for source in module.files.find("module", "*", "source")]
    base = os.path.commonpath([*outermost, *(_highest_directory(*route) for route in routes)])
    location = _LINKS / directory.relative_to(base)
    links = {_LINKS / path.relative_to(base): path for path in outermost}
    return Configuration(modules, {"source": f"./{location.as_posix()}"}, location, links)


def _highest_directory(start: Path, relative: str) -> Path:
    """Return the highest directory that a path passes. From `envs/prod`, `../../envs/common` needs the name `envs`."""
    return called_directory(start, "../" * Path(os.path.normpath(relative)).parts.count(".."))


def _remote(call: Mapping[str, str], runtime: Runtime, scratch: Path) -> Configuration:
    root = DownloadRoot(runtime, scratch, call)
    root.run("get")
    installed = installed_modules(scratch, root.data)[0]
    package = root.data / "modules" / installed.key
    module = read_module(installed.directory, tofu=runtime.is_tofu)
    modules = module_tree(module, tofu=runtime.is_tofu, within=package)
    if installed.version:  # The variables are copied from this version, so later builds must use it too.
        return Configuration(modules, {**call, "version": installed.version}, None, {})
    subdirectory = os.path.relpath(installed.directory.resolve(), package.resolve())
    return Configuration(modules, call, Path(VENDOR_DIRECTORY, "this", subdirectory), {})

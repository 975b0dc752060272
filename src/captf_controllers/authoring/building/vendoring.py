"""Copying registry, git and other remote modules into a module, so that a Job downloads nothing.

The runtime downloads the modules, so every source type and the user's credentials work. Each package is then copied
to `captf-vendor/`, and the `source` of its call is replaced with the local path. Module names do not change, so the
resource addresses in an existing state stay valid.
"""

from __future__ import annotations

import json
import os
import re
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.building.contents import copy_module, is_excluded_by_default
from captf_controllers.authoring.building.download_root import download_root
from captf_controllers.authoring.reading.source import (
    called_directory,
    is_inside,
    is_local,
    module_tree,
    read_module,
    read_utf8,
)
from captf_controllers.authoring.runtime import Runtime

VENDOR_DIRECTORY = "captf-vendor"


class InstalledModule(NamedTuple):
    """An entry of `modules.json`, in which Terraform lists the modules that it has downloaded.

    The key is the path of module names, such as `vpc.subnets`.
    """

    key: str
    source: str
    version: str
    directory: Path

    @property
    def package_address(self) -> tuple[str, str]:
        """The source without its `//subdirectory`, and the version. Calls with the same address share a download."""
        location, separator, query = self.source.partition("?")
        return re.sub(r"(?<![:/])//.*", "", location) + separator + query, self.version


def installed_modules(root: Path, data: Path) -> list[InstalledModule]:
    """Return the modules that `init` or `get` installed for a root module. A caller precedes the modules it calls."""
    manifest = data / "modules/modules.json"
    entries = json.loads(manifest.read_bytes())["Modules"] if manifest.exists() else []
    modules = (
        InstalledModule(entry["Key"], entry["Source"], entry.get("Version", ""), root / entry["Dir"])
        for entry in entries
        if entry["Key"]
    )
    return sorted(modules, key=lambda module: module.key.split("."))


def vendor_modules(
    directory: Path, runtime: Runtime, include: Sequence[str] = (), values: Mapping[str, object] = {}
) -> list[str]:
    """Vendor the remote modules that the module in `directory` calls. This modifies the directory.

    `values` has the variables that select called modules. The others have their default.

    Returns:
        A description of each vendored call. It omits the source, which may contain credentials.

    Raises:
        AuthoringError: A module cannot be downloaded or is outside `directory`, or its call cannot be rewritten.
    """
    if not _may_call_remote_modules(directory, tofu=runtime.is_tofu):
        return []
    if runtime.local is None:
        raise AuthoringError(
            f"{runtime.path} does not run on this machine. Install {runtime.command} to download the modules."
        )
    vendored = []
    with download_root(runtime.local, directory, values=values) as root:
        root.run("get")
        locations = {"role": directory}
        packages: dict[tuple[str, str], Path] = {}
        modules = installed_modules(root.directory, root.data)[1:]
        originals = _original_packages(modules, root.data)
        for module in modules:
            caller_key, _, name = module.key.rpartition(".")
            path = module.key.removeprefix("role.")
            caller = locations[caller_key]
            if is_local(module.source):
                locations[module.key] = called_directory(caller, module.source)
                # Enough `..` components lead out of the copy to the user's files, which must not be rewritten.
                if not is_inside(locations[module.key], directory):
                    raise AuthoringError(
                        f'The source of module "{name}" is outside the module directory. '
                        "Move it into that directory, or add a symbolic link to it there."
                    )
                continue
            if (module.source, module.version) not in packages:
                package, target = root.data / "modules" / module.key, directory / VENDOR_DIRECTORY / path
                _copy_package(originals.get(module.package_address, package), target, include)
                subdirectory = os.path.relpath(module.directory.resolve(), package.resolve())
                packages[module.source, module.version] = called_directory(target, subdirectory)
            locations[module.key] = packages[module.source, module.version]
            _rewrite_call(caller, name, locations[module.key], tofu=runtime.is_tofu)
            vendored.append(f"module.{path.replace('.', '.module.')} {module.version}".strip())
    return vendored


def _may_call_remote_modules(directory: Path, *, tofu: bool) -> bool:
    modules = module_tree(read_module(directory, tofu=tofu), tofu=tofu)
    sources = (source for module in modules for source in module.files.find("module", "*", "source"))
    return any(module.unparsed for module in modules) or not all(is_local(each.text) for each in sources)


def _original_packages(modules: Sequence[InstalledModule], data: Path) -> dict[tuple[str, str], Path]:
    """Return the original directory for each package address whose copies would differ from it.

    The runtime downloads or links a package for one of its calls, which need not be the first. The other calls get
    a copy without the hidden files.
    """
    originals = {}
    for module in modules:
        package = data / "modules" / module.key
        if not is_local(module.source) and (package.is_symlink() or any(package.rglob(".*"))):
            originals[module.package_address] = package
    return originals


def _copy_package(package: Path, target: Path, include: Sequence[str]) -> None:
    if target.exists():
        raise AuthoringError(f"The directory {VENDOR_DIRECTORY} is reserved for vendored modules. Rename it.")
    if package.is_symlink():  # The source is an absolute path, so this is a working directory.
        copy_module(package, target, include=include)
        return
    root = package.resolve()

    def ignored(directory: str, names: list[str]) -> list[str]:
        # A link in a downloaded package must not pull a file of this machine into the image.
        return [
            name
            for name in names
            if name in (".git", ".hg", ".terraform")
            or not (path := Path(directory, name)).exists()
            or not path.resolve().is_relative_to(root)
            or Path(directory).resolve().is_relative_to(path.resolve())
            or is_excluded_by_default(package, path.relative_to(package), include, hidden=False)
        ]

    shutil.copytree(package, target, ignore=ignored)


def _rewrite_call(caller: Path, name: str, target: Path, *, tofu: bool) -> None:
    """Point a module call at a local directory, and remove its `version`, which a local source must not have."""
    relative = Path(os.path.relpath(target, caller)).as_posix()
    source = json.dumps(relative if relative.startswith("../") else f"./{relative}", ensure_ascii=False)
    module = read_module(caller, tofu=tofu)
    arguments = [
        each for each in module.files.find("module", name, "*") if each.name in ("source", "version")
    ]
    if not arguments:
        raise AuthoringError(
            f'Cannot vendor module "{name}", because captf cannot parse its block. '
            "Move its complex arguments to locals, or copy the module into the directory."
        )
    # Edit from the end of each file, so that the remaining offsets stay valid. Line numbers do not change.
    for argument in sorted(arguments, key=lambda each: each.span, reverse=True):
        file, (start, value, end) = argument.place.file, argument.span
        text = read_utf8(file)
        if argument.name == "source":
            start, replacement = value, source
        else:
            replacement = '"//": "vendored"' if file.suffix == ".json" else ""
        file.write_bytes(text[:start] + replacement.encode() + text[end:])

"""Finds the modules of the static runner in the `import` statements of its source, including those in functions."""

from __future__ import annotations

import sysconfig
from collections.abc import Iterator
from importlib.machinery import FrozenImporter
from modulefinder import ModuleFinder
from pathlib import Path
from types import CodeType
from typing import Any, NamedTuple

from hack.runner.errors import BuildError

#: The extension modules that Debian has only as shared libraries, with their files in the interpreter's source.
EXTENSIONS = {"_json": "_json.c", "_ssl": "_ssl.c", "mmap": "mmapmodule.c"}
#: The codecs for Unicode, host names, HTTP headers and ZIP archives. Python imports a codec when it is first named.
CODECS = (
    *("utf_8", "utf_8_sig", "utf_16", "utf_16_be", "utf_16_le", "utf_32", "utf_32_be", "utf_32_le"),
    *("ascii", "cp437", "idna", "latin_1", "punycode", "raw_unicode_escape", "unicode_escape"),
)

_PACKAGE = "captf_controllers.runner"
#: The standard library works without these modules, or imports them only for its self-tests and interactive help.
#: Without `_hashlib`, `hashlib` uses the built-in hash functions, so that only the sidecar initializes OpenSSL.
_LEFT_OUT = (
    *("_hashlib", "_typing", "_uuid", "bz2", "lzma"),
    *("argparse", "doctest", "getopt", "pdb", "pydoc", "test", "tracemalloc", "unittest"),
    *("decimal", "importlib.metadata", "py_compile", "statistics", "tarfile"),
)
#: C code imports these modules, so that no `import` statement names them.
_IMPORTED_BY_C = ("_strptime", "copyreg", "traceback", "warnings")
#: `main.c` has the first, which replaces the second.
_NOT_SEARCHED = ("_prctl", "ctypes")


class Module(NamedTuple):
    """A module that is written in Python."""

    name: str
    code: CodeType
    is_package: bool


def find_modules(source: Path) -> list[Module]:
    """Return each module that the runner in the folder `source` can import and that the interpreter lacks.

    Raises:
        BuildError: The runner imports a module that the executable would not have.
    """
    library = sysconfig.get_path("stdlib")
    # The stubs of `modulefinder` lack the attributes of its modules.
    finder: Any = ModuleFinder(
        [str(source), library, f"{library}/lib-dynload"], excludes=[*_LEFT_OUT, *_NOT_SEARCHED]
    )
    finder.run_script(str(source.joinpath(*_PACKAGE.split("."), "__main__.py")))
    for name in (*_IMPORTED_BY_C, *(f"encodings.{codec}" for codec in CODECS)):
        finder.import_hook(name)
    if missing := sorted(_missing(finder)):
        raise BuildError(
            f"the runner imports {', '.join(missing)}, which the executable would not have. "
            "Remove the import, or change the lists in hack/runner/modules.py"
        )
    return [
        Module(name, _compile(name, Path(module.__file__)), module.__path__ is not None)
        for name, module in sorted(finder.modules.items())
        if module.__code__ and not FrozenImporter.find_spec(name)
    ]


def _missing(finder: Any) -> Iterator[str]:
    """Yield the shared libraries that any module imports, and the absent modules that the runner itself imports."""
    for name, module in finder.modules.items():
        if module.__file__ and not module.__code__ and name not in EXTENSIONS:
            yield name
    for name, importers in finder.badmodules.items():
        is_own_import = any(importer.startswith(("captf_", "__main__")) for importer in importers)
        # In `from a import b`, the name `a.b` can be an attribute instead of a module.
        is_attribute = name.rpartition(".")[0] in finder.modules and name not in _LEFT_OUT
        if is_own_import and not is_attribute and name.partition(".")[0] not in _NOT_SEARCHED:
            yield name


def _compile(name: str, file: Path) -> CodeType:
    """Compile a module without its path, so that the result does not depend on the folder of the build."""
    return compile(file.read_bytes(), f"<frozen {name}>", "exec", dont_inherit=True, optimize=0)

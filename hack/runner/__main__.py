"""Builds the runner as a static executable that unpacks nothing, and that runs in an otherwise empty image.

It links `main.c`, Debian's static interpreter and the bytecode of the runner, for the architecture of this machine.
It needs Debian 12 and its Python. As root, it installs the missing packages. On another system, build the Dockerfile.

    /usr/bin/python3 -m hack.runner [--output dist/captf-runner]
"""

from __future__ import annotations

import argparse
import marshal
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from hack.runner import debian
from hack.runner.errors import BuildError
from hack.runner.modules import EXTENSIONS, Module, find_modules

REPOSITORY = Path(__file__).parents[2]

_MAIN = Path(__file__).with_name("main.c")
_INTERPRETER = Path("/usr/bin/python3.11")
_HEADERS = sysconfig.get_path("include")
_COMPILER = (
    "gcc",
    "-O2",
    "-DNDEBUG",
    "-fwrapv",
    "-fstack-protector-strong",
    "-D_FORTIFY_SOURCE=2",
    f"-I{_HEADERS}",
)
_LIBRARIES = ("-lssl", "-lcrypto", "-lexpat", "-lz", "-lm")
# `_ssl.c` includes the header of `socket`, which would need the headers of Bluetooth.
_EXTENSION = """\
#define Py_BUILD_CORE_BUILTIN
#include <pyconfig.h>
#undef HAVE_BLUETOOTH_BLUETOOTH_H
#include "{file}"
"""
_TABLES = """\
#include <Python.h>
__asm__(".pushsection .rodata; bytecode: .incbin \\"bytecode\\"; .popsection");
extern const unsigned char bytecode[];
{declarations}
struct _inittab extension_modules[] = {{{extensions} {{NULL}}}};
const struct _frozen frozen_modules[] = {{{modules} {{NULL}}}};
"""


def main(arguments: Sequence[str]) -> int:
    """Build the runner and return the exit status."""
    parser = argparse.ArgumentParser(prog="hack.runner", description="Build the static runner.")
    parser.add_argument("--output", type=Path, default=REPOSITORY / "dist" / "captf-runner")
    parser.add_argument(
        "--work", type=Path, default=REPOSITORY / "build" / "runner", help="cache of the compiled extensions"
    )
    options = parser.parse_args(arguments)
    try:
        build(options.work.resolve(), options.output.resolve())
    except BuildError as error:
        print(f"hack.runner: {error}", file=sys.stderr)
        return 1
    except subprocess.CalledProcessError as error:
        print(f"hack.runner: {error.cmd[0]} failed with exit code {error.returncode}", file=sys.stderr)
        print(error.stderr or "", end="", file=sys.stderr)
        return 1
    print(f"{options.output} ({options.output.stat().st_size / 1e6:.1f} MB)")
    return 0


def build(work: Path, output: Path) -> None:
    """Build the executable. `output` is replaced only if the result starts."""
    # Bytecode runs only in the interpreter that has compiled it.
    if Path(sys.executable).resolve() != _INTERPRETER or not Path("/etc/debian_version").exists():
        raise BuildError(
            f"the build needs Debian 12 and its {_INTERPRETER}. On another system, run `make image` and copy /runner"
        )
    modules = find_modules(REPOSITORY / "src")
    debian.install_packages()
    interpreter = Path(sysconfig.get_config_var("LIBPL"), "libpython3.11.a")
    objects = [work / f"{name}.o" for name in EXTENSIONS]
    if not all(file.exists() and file.stat().st_mtime > interpreter.stat().st_ctime for file in objects):
        _compile_extensions(work)
    with TemporaryDirectory() as name:
        folder = Path(name)
        _write_tables(modules, folder)
        inputs = [_MAIN, "tables.c", *objects, interpreter, *_LIBRARIES]
        # The linker warns about each name lookup of a static glibc. See `use_builtin_name_services` in main.c.
        link = [*_COMPILER, "-static", "-s", "-fno-lto", "-o", "runner", *map(str, inputs)]
        subprocess.run(link, check=True, cwd=folder, capture_output=True, text=True)
        subprocess.run([folder / "runner", "version"], check=True, stdout=subprocess.DEVNULL)
        output.parent.mkdir(parents=True, exist_ok=True)
        output.unlink(missing_ok=True)  # A running executable cannot be overwritten.
        shutil.move(folder / "runner", output)
    output.chmod(0o755)


def _compile_extensions(work: Path) -> None:
    """Compile the `EXTENSIONS` from the interpreter's source, as built-in modules."""
    work.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory() as folder:
        source = debian.download_interpreter_source(Path(folder))
        for name, file in EXTENSIONS.items():
            command = [*_COMPILER, f"-I{_HEADERS}/internal", "-c", "-xc", "-", "-o", str(work / f"{name}.o")]
            text = _EXTENSION.format(file=file)
            subprocess.run(command, check=True, cwd=source / "Modules", input=text, text=True)


def _write_tables(modules: Sequence[Module], folder: Path) -> None:
    """Write the file `bytecode`, and `tables.c`, in which the interpreter looks up each module."""
    rows = []
    with (folder / "bytecode").open("wb") as bytecode:
        for name, code, is_package in modules:
            offset = bytecode.tell()
            size = bytecode.write(marshal.dumps(code))
            rows.append(f'{{"{name}", bytecode + {offset}, {size}, {is_package:d}}},\n')
    tables = _TABLES.format(
        declarations="".join(f"PyObject *PyInit_{name}(void);\n" for name in EXTENSIONS),
        extensions="".join(f'{{"{name}", PyInit_{name}}},\n' for name in EXTENSIONS),
        modules="".join(rows),
    )
    (folder / "tables.c").write_text(tables)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

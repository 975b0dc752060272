"""Packs the folder that PyInstaller has built into one static executable. It runs in the environment of `hack.runner`.

    python link.py PROGRAM OUTPUT

StaticX's command takes only a single file. If that were PyInstaller's self-extracting form, both containers of every
Job would unpack the runner twice. This script therefore uses StaticX's Python classes, which are not a documented
interface. Its version is locked, and tests/system/test_runner_frozen.py runs the result in an empty root.
"""

from __future__ import annotations

import sys
from pathlib import Path

from staticx.api import StaticxGenerator
from staticx.elf import get_shobj_deps


def link(program: Path, output: str) -> None:
    """Pack the program, its folder `_internal`, and the parts of the C library that PyInstaller leaves out."""
    contents = program.with_name("_internal")
    # Compression would halve the size, but every Job would pay for it with CPU time.
    with StaticxGenerator(str(program), strip=True, compress=False) as generator:
        for library in sorted(map(str, contents.rglob("*.so*"))):
            # With a search path of its own, a library could load files of the module's image.
            generator.check_library_rpath(library, dangerous_only=True)
            for dependency in get_shobj_deps(library, libpath=[str(contents)]):
                if not Path(dependency).is_relative_to(contents):
                    generator.add_library(dependency, exist_ok=True)
        generator.sxar.add_file(str(contents), contents.name)
        generator.generate(output)


if __name__ == "__main__":
    link(Path(sys.argv[1]), sys.argv[2])

"""The API pages show the library's names that the guides and the examples use."""

from __future__ import annotations

import re
import tomllib
from importlib import import_module

from tests.support.paths import REPOSITORY

import captf_runtime

PUBLIC: dict[str, list[str]] = tomllib.loads((REPOSITORY / "hack/public_api.toml").read_text())
IMPORT = re.compile(r"from captf_runtime\.?([\w.]*) import (\([^)]+\)|[\w, ]+)")


def test_every_module_has_a_page_and_its_names_exist() -> None:
    assert re.findall(r"api/([\w.]+)\.md", (REPOSITORY / "mkdocs.yml").read_text()) == list(PUBLIC)
    for module, names in PUBLIC.items():
        assert set(names) <= set(dir(import_module(f"captf_runtime.{module}")))


def test_every_name_that_the_manual_imports_is_public() -> None:
    files = [REPOSITORY / "README.md", *REPOSITORY.glob("docs/*.md"), *REPOSITORY.glob("examples/**/*.py")]
    imported = {
        (module, name)
        for file in files
        for module, names in IMPORT.findall(file.read_text())
        for name in re.findall(r"\w+", names)
    }
    assert ("resources", "Resource") in imported
    public = {(module, name) for module, names in PUBLIC.items() for name in names}
    exported = {("", name) for name in [*captf_runtime.__all__, *PUBLIC]}
    assert imported - public - exported == set()


def test_every_name_of_the_top_level_package_is_on_a_page() -> None:
    assert set(captf_runtime.__all__) <= {name for names in PUBLIC.values() for name in names}

"""Checks that the examples in the library's docs run."""

from __future__ import annotations

import inspect
import re
import textwrap
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import trustme
from tests.support.deletion_case import Case
from tests.support.environment import RUNNER_IMAGE, Harness
from tests.support.paths import REPOSITORY

from captf_runtime import Cache, Client
from captf_runtime.objects import CONFIG_MAP
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.waiting import eventually

GUIDE = REPOSITORY / "docs" / "embedding.md"
TESTING = REPOSITORY / "docs" / "testing.md"
MIRROR = REPOSITORY / "examples" / "embed" / "mirror.py"
MIRROR_TEST = REPOSITORY / "examples" / "embed" / "test_mirror.py"


@dataclass(frozen=True)
class Chapter:
    """A chapter of a page (between headings of the second level) and its code, in order."""

    title: str
    blocks: tuple[str, ...]

    @property
    def program(self) -> str:
        """All blocks that are programs."""
        return "\n".join(block for block in self.blocks if not is_excerpt(block))


def is_excerpt(block: str) -> bool:
    """Whether a block shows a part of a file of the example; its first line then names the file."""
    return block.startswith(("# mirror.py", "# test_mirror.py"))


def chapters(page: Path) -> list[Chapter]:
    found = []
    for part in re.split(r"^## ", page.read_text(), flags=re.MULTILINE)[1:]:
        title, _, text = part.partition("\n")
        blocks = re.findall(r"^```python\n(.*?)^```$", text, flags=re.MULTILINE | re.DOTALL)
        found.append(Chapter(title, tuple(blocks)))
    return found


def programs() -> list[Any]:
    return [
        pytest.param(chapter, id=chapter.title.replace(" ", "-").lower())
        for chapter in chapters(GUIDE)
        if chapter.program
    ]


@pytest.fixture
def server() -> Iterator[ApiServer]:
    with ApiServer() as made:
        with Client.from_config(kubeconfig=made.kubeconfig()) as client:
            client.create(CONFIG_MAP, {"metadata": {"name": "settings"}, "data": {"size": "3"}}, "default")
        yield made


@pytest.fixture(scope="module")
def certificates(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("certificates")
    certificate = trustme.CA().issue_cert("localhost")
    certificate.cert_chain_pems[0].write_to_path(folder / "tls.crt")
    certificate.private_key_pem.write_to_path(folder / "tls.key")
    return folder


@pytest.mark.parametrize("chapter", programs())
def test_the_examples_run(
    chapter: Chapter, server: ApiServer, certificates: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KUBECONFIG", str(server.kubeconfig()))
    stop = threading.Event()
    with Client.from_config() as client:
        cache = Cache(client)
        cache.informer(CONFIG_MAP)
        cache.start(stop)
        cache.wait_for_sync(30)
        names = {"client": client, "cache": cache, "certificates": certificates, "__name__": "example"}
        try:
            exec(compile(chapter.program, f"{chapter.title}.py", "exec"), names)
        finally:
            stop.set()
            cache.shutdown()


@pytest.mark.parametrize("name", re.findall(r"def (test_\w+)", TESTING.read_text()))
def test_the_tests_on_the_page_about_testing_pass(name: str, request: pytest.FixtureRequest) -> None:
    names: dict[str, Any] = {}
    exec("\n".join(chapter.program for chapter in chapters(TESTING)), names)
    names[name](*map(request.getfixturevalue, inspect.signature(names[name]).parameters))


def test_embedded_provider_runs_beside_another_controller(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KUBECONFIG", str(harness.server.kubeconfig()))
    monkeypatch.setenv("POD_NAMESPACE", "default")
    names: dict[str, Any] = {}
    exec(chapters(GUIDE)[-1].program, names)
    manager, stop = names["build"](RUNNER_IMAGE), threading.Event()
    case = Case(harness, "TerraformCluster")

    def reconciles(controller: str) -> float | None:
        labels = {"controller": controller}
        return manager.metrics.registry.get_sample_value(
            "controller_runtime_reconcile_time_seconds_count", labels
        )

    with ThreadPoolExecutor(1) as thread:
        exit_status = thread.submit(manager.run, stop)
        try:
            manager.client.create(CONFIG_MAP, {"metadata": {"name": "settings"}}, "default")
            case.add()
            eventually(lambda: reconciles("mine") and reconciles("terraformcluster"))
        finally:
            stop.set()
    assert exit_status.result() == 0


def test_the_guide_shows_the_example_as_it_is() -> None:
    excerpts = [block for chapter in chapters(GUIDE) for block in chapter.blocks if is_excerpt(block)]
    files = {"mirror.py": MIRROR.read_text(), "test_mirror.py": MIRROR_TEST.read_text()}
    assert {block.partition("\n")[0].removeprefix("# ") for block in excerpts} == set(files)
    for block in excerpts:
        name, _, shown = block.partition("\n")
        source = textwrap.dedent(files[name.removeprefix("# ")])
        candidates = (shown, textwrap.indent(shown, "    "))
        assert any(candidate.strip("\n") in source for candidate in candidates), f"not in {name}:\n{shown}"

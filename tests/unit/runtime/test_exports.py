from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

import captf_runtime

SOURCE = Path(captf_runtime.__file__).parents[1]


def run(program: str) -> str:
    environment = {**os.environ, "PYTHONPATH": str(SOURCE)}
    return subprocess.run(
        [sys.executable, "-c", program], env=environment, text=True, capture_output=True, check=True
    ).stdout


def test_every_public_name_exists() -> None:
    for name in captf_runtime.__all__:
        assert getattr(captf_runtime, name) is not None
    assert set(captf_runtime._MODULE_OF) == set(captf_runtime.__all__)
    assert set(captf_runtime.__all__) <= set(dir(captf_runtime))
    with pytest.raises(AttributeError, match="no attribute 'Nothing'"):
        _ = captf_runtime.Nothing


def test_importing_the_package_imports_nothing_else() -> None:
    loaded = run(
        "import captf_runtime, sys; print([m for m in sys.modules if m.startswith('captf_runtime.')])"
    )
    assert loaded.strip() == "[]"


def test_submodules_are_attributes_of_the_package() -> None:
    program = "import captf_runtime as r; print(r.log.get_level(), r.metrics.__name__, hasattr(r, 'a.b'))"
    assert run(program).strip() == "warning captf_runtime.metrics False"


def test_full_file_table_is_an_api_error_and_is_logged() -> None:
    program = """
import os, resource, socket, sys
from contextlib import suppress
from captf_runtime.client import ApiError, Client, ClientConfig, TokenFile
from captf_runtime.objects import CONFIG_MAP

sys.stderr = sys.stdout
listener = socket.create_server(("127.0.0.1", 0))
url = f"https://127.0.0.1:{listener.getsockname()[1]}"
clients = [Client(ClientConfig(each, credentials=TokenFile(os.devnull))) for each in (url, url.replace("s", ""))]
resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
with suppress(OSError):
    while True:
        os.open(os.devnull, os.O_RDONLY)
sys.addaudithook(lambda event, arguments: event == "import" and print("imports", arguments[0]))
for client in clients:
    try:
        client.get(CONFIG_MAP, "a", "default", timeout=0.5)
    except ApiError:
        print("ApiError", flush=True)
os._exit(0)  # The shutdown of the interpreter imports a module.
"""
    output = run(program)
    assert (output.count("ApiError"), output.count("cannot read the token file")) == (2, 2)
    assert "imports" not in output


def test_manager_without_servers_does_not_import_them() -> None:
    program = """
import sys
import captf_runtime
captf_runtime.Manager()
captf_runtime.Controller
print([name for name in ("cheroot", "kubernetes.client.api", "aiohttp", "jsonschema") if name in sys.modules])
"""
    assert run(program).strip() == "[]"


def test_the_package_is_typed() -> None:
    assert (SOURCE / "captf_runtime" / "py.typed").exists()

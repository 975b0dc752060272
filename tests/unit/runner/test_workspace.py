from __future__ import annotations

from pathlib import Path

import pytest
from tests.support.modules import write_files

from captf_controllers.runner.log import Log
from captf_controllers.runner.origin import JOB_UID_FILE, SECRET_NAME_FILE
from captf_controllers.runner.protocol.request import Request
from captf_controllers.runner.protocol.verification import REQUEST_FILE
from captf_controllers.runner.terraform.workspace import (
    PrepareError,
    Workspace,
    prepare,
)

MIRROR = 'a "b" ${c}\\'


def prepared(folder: Path, **environ: str) -> Workspace:
    settings = Request("apply", config=str(folder), workdir=f"{folder}/work", providers=f"{folder}/{MIRROR}")
    return prepare(settings, environ, Log())


def mode(path: Path) -> int:
    return path.stat().st_mode & 0o777


def test_only_regular_files_of_the_secret_volume_are_copied(tmp_path: Path) -> None:
    data = tmp_path / "..2026_data"
    data.mkdir()
    (data / "main.tf.json").write_text("{}")
    (tmp_path / "..data").symlink_to(data)
    (tmp_path / "main.tf.json").symlink_to(Path("..data") / "main.tf.json")
    (tmp_path / "terraform.tfvars.json").write_text('{"a": 1}')
    (tmp_path / ".hidden").write_text("")
    (tmp_path / "restore").mkdir()
    (tmp_path / "restore" / "0").write_text("")
    workspace = prepared(tmp_path)
    assert sorted(path.name for path in workspace.root.iterdir()) == ["main.tf.json", "terraform.tfvars.json"]
    assert not (workspace.root / "main.tf.json").is_symlink()
    assert mode(workspace.root) == 0o700
    assert mode(workspace.root / "main.tf.json") == 0o600


@pytest.mark.parametrize(
    ("marker", "expected"),
    [("\ufeffwrapped\r\n", {"disk.img": True, "keys/a.pub": False}), ("../module/wrapped", {}), ("gone", {})],
)
def test_working_files_are_added_without_changing_the_root_module(
    tmp_path: Path, marker: str, expected: dict[str, bool]
) -> None:
    loaded = [
        "a.tf",
        "a.tofu.json",
        "terraform.tfvars",
        "a.auto.tfvars",
        "errored.tfstate",
        "tests/a.tftest.hcl",
    ]
    loaded += [".terraform.lock.hcl", JOB_UID_FILE, SECRET_NAME_FILE, REQUEST_FILE]
    module = write_files(tmp_path / "module", {"captf-workdir": marker, "wrapped/disk.img": bytes(2 << 20)})
    write_files(module / "wrapped", dict.fromkeys([*loaded, "keys/a.pub"], ""))
    root = prepare(
        Request("apply", config=str(tmp_path), workdir=f"{tmp_path}/work", module=str(module)), {}, Log()
    ).root
    assert {
        str(path.relative_to(root)): path.is_symlink() for path in root.rglob("*") if path.is_file()
    } == expected


def test_host_keys_of_the_credentials_are_copied_to_the_home_directory(tmp_path: Path) -> None:
    config = tmp_path / "captf/config"
    config.mkdir(parents=True)
    home = Path(prepared(config).environment["HOME"])
    assert not (home / ".ssh").exists()
    write_files(tmp_path / "var/run/captf/credentials", {"known_hosts": "pve1 ssh-ed25519 AAAA\n"})
    prepared(config)
    assert (home / ".ssh/known_hosts").read_text() == "pve1 ssh-ed25519 AAAA\n"
    assert not (home / ".ssh/known_hosts").is_symlink()


def test_environment_is_forced_and_filtered(tmp_path: Path) -> None:
    kept = ["TMPDIR", "TF_IN_AUTOMATION", "TF_INPUT", "KUBE_NAMESPACE", "KUBERNETES_PORT", "AWS_REGION"]
    others = ["HOME", "TF_VAR_x", "TF_CLI_CONFIG_FILE", "TF_DATA_DIR", "KUBE_CONFIG_PATH"]
    forced = {"HOME": f"{tmp_path}/work", "TF_DATA_DIR": f"{tmp_path}/work/.terraform"}
    forced |= {"TF_LOG_SDK": "off", "TF_LOG_SDK_FRAMEWORK": "off", "USER": "nonroot"}
    forced["TF_DISABLE_PLUGIN_TLS"] = "1"
    found = prepared(tmp_path, **dict.fromkeys(kept + others, "x")).environment
    assert found == dict.fromkeys(kept, "x") | forced


def test_empty_value_from_the_user_keeps_tls_for_providers(tmp_path: Path) -> None:
    assert prepared(tmp_path, TF_DISABLE_PLUGIN_TLS="").environment["TF_DISABLE_PLUGIN_TLS"] == ""


def test_user_name_from_the_image_or_the_credentials_is_kept(tmp_path: Path) -> None:
    assert prepared(tmp_path, USER="admin").environment["USER"] == "admin"


def test_temporary_directory_and_the_configuration_of_a_mirror_are_private(tmp_path: Path) -> None:
    (tmp_path / MIRROR).mkdir()
    environment = prepared(tmp_path, TMPDIR="").environment
    temporary, configuration = Path(environment["TMPDIR"]), Path(environment["TF_CLI_CONFIG_FILE"])
    assert (temporary, mode(temporary), mode(configuration)) == (tmp_path / "work/tmp", 0o700, 0o600)
    assert r'/a \"b\" $${c}\\"' in configuration.read_text()


def test_error_names_the_missing_config_directory(tmp_path: Path) -> None:
    with pytest.raises(PrepareError, match="gone"):
        prepare(Request("apply", config=f"{tmp_path}/gone", workdir=str(tmp_path)), {}, Log())

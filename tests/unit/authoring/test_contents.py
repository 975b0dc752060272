"""Which files an image gets, and which of them are reported as possible secrets."""

from __future__ import annotations

import json
import textwrap
from pathlib import Path

import pytest
from tests.support.modules import STATE_HEADER, write_files

from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.building.contents import remove_ignored_files, select_files
from captf_controllers.authoring.building.ignore_files import MAX_IGNORE_FILE_BYTES
from captf_controllers.authoring.building.packed_secrets import packed_secret_findings, reject_secrets

PRIVATE_KEY = "-----BEGIN RSA PRIVATE KEY-----\nbm90IGEgcmVhbCBrZXk=\n-----END RSA PRIVATE KEY-----\n"


def packed(directory: Path, files: dict[str, str | bytes], *include: str) -> list[str]:
    selection = select_files(write_files(directory, files), include=include)
    return [str(path.relative_to(directory)) for path in selection.packed if path.is_file()]


def reported(directory: Path) -> list[str]:
    findings = packed_secret_findings(select_files(directory).packed)
    return [str(finding.place.file.relative_to(directory)) for finding in findings]


def test_copies_of_variable_files_and_states_are_excluded(tmp_path: Path) -> None:
    copies = ["terraform.tfvars.bak", "a.tfvars.json.orig", "a.tfvars-old", "a.tfvars.2026", "#a.tfvars#"]
    copies += [
        "terraform.tfstate-before",
        "terraform.tfstate_1",
        "terraform.tfstate-old.json",
        "a.TFVARS copy",
    ]
    kept = ["a.tfstate-policy.json", "a.tfstate-policy.tpl", "a.tfvars.tftpl", "a.tfvars.tmpl", "tfvars.tf"]
    assert packed(tmp_path, dict.fromkeys(copies + kept, "")) == kept


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    "name",
    ["terraform.tfstate-prod.bak", "terraform.tfstate-prod.json", "a.tfstate-v1.5", "a.TFSTATE (1).json"],
)
def test_state_with_an_ambiguous_name_is_excluded_by_its_content(
    tmp_path: Path, name: str, encoding: str
) -> None:
    files = {name: STATE_HEADER.encode(encoding), "s3.tfstate-policy.json": '{"Version": "2012-10-17"}'}
    assert packed(tmp_path, files) == ["s3.tfstate-policy.json"]
    assert name in packed(tmp_path, {}, name)


@pytest.mark.parametrize("name", ["remote.tfstate.tf", "empty.tfstate-seed.tftpl"])
def test_configuration_or_template_that_contains_a_state_is_packed(tmp_path: Path, name: str) -> None:
    assert packed(tmp_path, {name: '# "lineage": "0b5f1c1e-7a52-4c3e-9d0e-3f6a1b2c4d5e"'}) == [name]


@pytest.mark.parametrize(
    ("rules", "include", "expected"),
    [
        ("a.env", (), ["docs/b.md"]),
        ("/a.env", (), ["docs/a.env", "docs/b.md"]),
        ("docs/", (), ["a.env"]),
        ("docs/\n!docs/b.md", (), ["a.env", "docs/b.md"]),
        ("docs/", ("b.md",), ["a.env", "docs/b.md"]),
        ("*", ("docs",), ["docs/a.env", "docs/b.md"]),
        ("\ufeff*.env\r\n# b.md\r\n!\r\n[z-a]\r\ndocs\\", (), ["docs/b.md"]),
    ],
)
def test_terraformignore_excludes_files(
    tmp_path: Path, rules: str, include: tuple[str, ...], expected: list[str]
) -> None:
    files = dict.fromkeys(["a.env", "docs/a.env", "docs/b.md"], "") | {".terraformignore": rules}
    assert packed(tmp_path, files, *include) == expected


@pytest.mark.parametrize(
    ("rules", "kept"),
    [
        ("  *.txt\t\n \n  # key\n  !b.txt ", ["a/private/b.txt", "a/private/c/key", "private/key"]),
        ("private/*", []),
        ("private/*\n!private/b.txt\nkey", ["a/private/b.txt"]),
        ("/private/*", ["a/private/a.txt", "a/private/b.txt", "a/private/c/key"]),
        ("private/c/", ["a/private/a.txt", "a/private/b.txt", "private/key"]),
        ("private/**/key\n!b.txt", ["a/private/a.txt", "a/private/b.txt"]),
        ("private/*.txt\n!private/b.txt", ["a/private/b.txt", "a/private/c/key", "private/key"]),
        ("private", []),
        ("*\n!*/\n!a.txt", ["a/private/a.txt"]),
    ],
)
def test_terraformignore_excludes_what_terraform_or_git_would(
    tmp_path: Path, rules: str, kept: list[str]
) -> None:
    files = dict.fromkeys(["a/private/a.txt", "a/private/b.txt", "a/private/c/key", "private/key"], "")
    assert packed(tmp_path, files | {".terraformignore": rules}) == kept


@pytest.mark.parametrize("through_link", [False, True])
@pytest.mark.parametrize(
    ("rules", "kept"),
    [
        ("*.token\n/envs/prod/hosts.ini", ["main.tf", "public.token"]),
        ("*\n!envs/prod/*.tf", ["main.tf", "public.token"]),
        ("envs/\n*.token", ["hosts.ini", "main.tf", "public.token"]),
        ("/hosts.ini", ["api.token", "hosts.ini", "main.tf", "public.token"]),
    ],
)
def test_terraformignore_of_the_repository_applies(
    tmp_path: Path, rules: str, kept: list[str], through_link: bool
) -> None:
    files = dict.fromkeys(["api.token", "hosts.ini", "main.tf", "public.token"], "")
    module = write_files(tmp_path / "repository/envs/prod", files | {".terraformignore": "!public.token"})
    write_files(
        tmp_path,
        {".terraformignore": "*.ini", "repository/.git/HEAD": "", "repository/.terraformignore": rules},
    )
    if through_link:
        write_files(tmp_path / "wrapper", {".git/HEAD": ""})
        (tmp_path / "wrapper/wrapped").symlink_to(module)
    selection = select_files(tmp_path / "wrapper" if through_link else module)
    assert [path.name for path in selection.packed if path.is_file()] == kept


def test_pattern_that_excludes_a_whole_downloaded_module_is_skipped(tmp_path: Path) -> None:
    files = {
        "main.tf": 'module "vm" { source = "./vendor/repository/envs/prod" }',
        "vendor/repository/.terraformignore": "envs/\n*.token",
        "vendor/repository/envs/dev/main.tf": "",
        "vendor/repository/envs/prod/main.tf": 'locals { a = fileset(path.module, "*.yaml") }',
        "vendor/repository/envs/prod/a.yaml": "",
        "vendor/repository/envs/prod/api.token": "",
    }
    removed = remove_ignored_files(write_files(tmp_path, files), tmp_path / "vendor")
    assert [path.name for path in removed] == ["dev", "api.token"]


def test_terraformignore_keeps_the_files_that_the_module_uses(tmp_path: Path) -> None:
    reads = (
        '[file("${path.module}/a.txt"), file("${path.module}/t/${var.a}"), file("${path.module}/${var.b}")]'
    )
    used = {"a.txt": "", "main.tf": f'module "m" {{ source = "./m" }}\nlocals {{ a = {reads} }}'}
    used |= {"m/main.tf": "", "t/b.txt": ""}
    unused = {".terraformignore": "*", "a.env": "", "m/a.env": "", "examples/main.tf": ""}
    assert packed(tmp_path, used | unused) == sorted(used)


def test_terraformignore_keeps_a_file_that_a_for_expression_reads(tmp_path: Path) -> None:
    used = {
        "a.json": "",
        "main.tf": 'locals { a = [for x in jsondecode(file("${path.module}/a.json")) : x] }',
    }
    assert packed(tmp_path, used | {".terraformignore": "*.json"}) == sorted(used)


@pytest.mark.parametrize(
    ("encoding", "cause"),
    [("utf-16", "is in UTF-16"), ("utf-16-be", "is in UTF-16"), ("cp1252", "is not UTF-8")],
)
def test_terraformignore_in_another_encoding_is_rejected(tmp_path: Path, encoding: str, cause: str) -> None:
    with pytest.raises(AuthoringError, match=f".terraformignore:1: The file {cause}"):
        packed(tmp_path, {"clé.txt": "", ".terraformignore": "clé.txt\r\n".encode(encoding)})


def test_large_ignore_file_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(AuthoringError, match="larger than 1 MiB"):
        packed(tmp_path, {"a": "", ".terraformignore": "#" * (MAX_IGNORE_FILE_BYTES + 1)})


def test_files_that_look_like_credentials_are_reported(tmp_path: Path) -> None:
    secrets = {
        "clouds.yaml": "",
        "credentials.env": "",
        "login.sh": "#!/bin/sh\r\nexport PM_PASS='hunter2'\r\n",
        "old.json": '{"serial": 1, "lineage": "6f3c1c1e-0d7b-4a57-9d3e-1f2a3b4c5d6e"}',
        "project-openrc.sh": "",
        "terraform.tfvars.prod": 'password = "hunter2"',
        "user-data.tftpl": "ssh_keys:\n  rsa_private: |\n" + textwrap.indent(PRIVATE_KEY, "    "),
    }
    others = {"credentials.tf": "", "credentials.env.example": "", "run.sh": "TOKEN=$(login)\nPASSWORD=\n"}
    others |= {"terraform.tfvars.example": "", "a.tfvars.tmpl": "", "README.md": "PM_PASS=example"}
    others |= dict.fromkeys(
        ["a.tfvars.exemple", "a.tfvars-example", "a.tfvars.dist", "a.tfvars.template"], ""
    )
    assert reported(write_files(tmp_path, secrets | others)) == list(secrets)


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("id_rsa", PRIVATE_KEY),
        ("from-windows.pem", PRIVATE_KEY.replace("\n", "\r\n").encode("utf-16")),
        ("after-a-long-chain.pem", "certificate\n" * 10_000 + PRIVATE_KEY),
        ("account.json", json.dumps({"private_key": PRIVATE_KEY})),
        ("key.tf", f"locals {{\nkey = <<END\n{PRIVATE_KEY}END\n}}"),
        ("admin.conf", "    client-key-data: LS0tLS1CRUdJTg=="),
        ("client.bin", b"\x30\x82\x0a\x00\x02\x01\x03\x30\x82"),
        ("login.sh", "#!/bin/sh\nexport PM_PASS=hunter2"),
        ("clouds.yaml", "auth:\n  password: hunter2"),
        ("credentials", "[default]\naws_secret_access_key = hunter2"),
    ],
    ids=lambda value: value[:24],
)
def test_secret_stops_the_build_unless_its_file_is_named(
    tmp_path: Path, name: str, content: str | bytes
) -> None:
    files = select_files(write_files(tmp_path, {f"files/{name}": content})).packed
    for include in ([], ["*"], ["files"]):
        with pytest.raises(AuthoringError, match=f"use --include files/{name}"):
            reject_secrets(tmp_path, files, include)
    reject_secrets(tmp_path, files, [name])
    reject_secrets(tmp_path, files, [f"files/{name}"])


def test_name_alone_does_not_stop_the_build(tmp_path: Path) -> None:
    files = {
        "secret-store.yaml": "tokenSecretRef:\n  key: password\nsecretKey: a\nautomountServiceAccountToken: false",
        "get-kubeconfig.sh": "#!/bin/sh\ntoken=$(login)",
        "clouds.yaml": "password: ${password}",
        "id_ed25519.pub": "ssh-ed25519 AAAAexample",
        "README.md": "-----BEGIN PRIVATE KEY-----\n...\n-----END PRIVATE KEY-----",
        "key.tftpl": "-----BEGIN PRIVATE KEY-----\n${key}\n-----END PRIVATE KEY-----",
    }
    reject_secrets(tmp_path, select_files(write_files(tmp_path, files)).packed, [])


def test_files_that_git_ignores_are_reported_once(tmp_path: Path) -> None:
    files = ["a.log", "kept.log", "cache/a", "cache/b", "main.tf", ".terraform.lock.hcl"]
    write_files(tmp_path / "repository/prod", dict.fromkeys(files, "") | {".gitignore": "!kept.log"})
    rules = "*.log\nprod/cache/\n.terraform*"
    write_files(tmp_path, {".gitignore": "*.tf", "repository/.git/HEAD": "", "repository/.gitignore": rules})
    (tmp_path / "wrapper").mkdir()
    (tmp_path / "wrapper/wrapped").symlink_to("../repository/prod")
    assert reported(tmp_path / "wrapper") == ["wrapped/a.log", "wrapped/cache"]


def test_damaged_gitignore_is_skipped(tmp_path: Path) -> None:
    assert reported(write_files(tmp_path, {"a.env": "", "b": "", ".gitignore": b"\xff\xfeb"})) == ["a.env"]

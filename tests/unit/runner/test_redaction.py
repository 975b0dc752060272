from __future__ import annotations

import base64
import gzip
import json
import sys
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from captf_controllers.runner.redaction import (
    REPLACEMENT,
    Redactor,
    add_credential,
    add_environment,
    add_inputs,
    add_plan,
)
from captf_controllers.runner.search import Needles


def redactor(*secrets: str, line_minimum: int = 4) -> Redactor:
    made = Redactor()
    for secret in secrets:
        made.add(secret, line_minimum=line_minimum)
    return made


@pytest.mark.parametrize(
    ("secrets", "text", "redacted"),
    [
        ("hunter2", "a hunter2, hunter2!", "a *, *!"),
        ("abc éé", "abc éé", "abc *"),  # four bytes at least
        ("pass password", "password pass", "* *"),
        ("abcdef defghi", "xabcdefghix", "x*x"),
        ("aaaa bbbb", "aaaabbbb", "**"),
        ("sensitive hunter2", "hunter2", "*"),
    ],
)
def test_every_match_is_replaced_whole_and_once(secrets: str, text: str, redacted: str) -> None:
    assert redactor(*secrets.split()).redact(text) == redacted.replace("*", "(sensitive)")


@pytest.mark.parametrize("secret", ['quote"d\\value', "tab\tbed", "<tag>&more", "ümläut\u2028"])
def test_json_forms_are_replaced(secret: str) -> None:
    as_go = json.dumps(secret, ensure_ascii=False)
    for character in "<>&\u2028":
        as_go = as_go.replace(character, f"\\u{ord(character):04x}")
    for text in (json.dumps(secret), json.dumps(secret, ensure_ascii=False), as_go):
        assert redactor(secret).redact(text) == '"(sensitive)"'


def test_lines_of_a_secret_are_replaced_trimmed() -> None:
    known = redactor("first line\n  second line  \nend")
    assert known.redact("has second line here; end") == "has (sensitive) here; end"


@pytest.mark.parametrize("secret", ["hunter2\n", "  hunter2", "\r\nhunter2\r\n", "hunter2"])
def test_secret_matches_without_surrounding_whitespace(secret: str) -> None:
    assert redactor(secret, line_minimum=16).redact("a hunter2!") == "a (sensitive)!"


def test_line_of_two_secrets_takes_the_larger_minimum() -> None:
    for order in ((4, 16), (16, 4)):
        known = Redactor()
        for minimum, other in zip(order, ("one", "two"), strict=True):
            known.add(f"shared line\n{other} is different", line_minimum=minimum)
        assert known.redact("shared line") == "shared line"


def test_environment_is_registered_by_name_or_length() -> None:
    secret = {"API_KEY": "short1", "my_passphrase": "short2", "LONG": "0123456789abcdef"}
    plain = {name: name * 9 for name in ("HOME", "PATH", "HOSTNAME", "KUBERNETES_TOKEN")}
    environ = secret | plain | {"PLAIN": "short3", "AUTH": "abc"}
    add_environment(known := Redactor(), environ)
    assert {name for name, value in environ.items() if known.redact(value) != value} == secret.keys()


def test_every_value_of_a_secret_is_registered_except_short_settings() -> None:
    secret = {"IPMI_PWD": "short1", "PIN": "4711", "ghost": "short2", "SECRET_NAME": "short3"}
    secret["DATABASE_URL"] = "postgres://user:password@host"
    plain = {"AWS_DEFAULT_REGION": "eu-west-1", "OS_USER_DOMAIN_ID": "default", "PM_TLS_INSECURE": "True"}
    known = Redactor()
    for name, value in (secret | plain).items():
        add_credential(known, name, value)
    assert {name for name, value in (secret | plain).items() if known.redact(value) != value} == secret.keys()


def test_variable_of_the_job_from_a_secret_is_registered() -> None:
    environ = {"IPMI_PWD": "short1", "FLAVOR": "short2", "CAPTF_SECRET_VARIABLES": "OTHER,IPMI_PWD"}
    add_environment(known := Redactor(), environ)
    assert known.redact("short1 short2") == "(sensitive) short2"


def test_sensitive_variables_and_bootstrap_data_are_registered(tmp_path: Path) -> None:
    bootstrap = "#cloud-config\nruncmd: [kubeadm join --token abcdef.0123]\n"
    encoded = base64.b64encode(bootstrap.encode()).decode()
    variables = {"plain": {}, "db": {"sensitive": True}, "gone": {"sensitive": True}}
    (tmp_path / "main.tf.json").write_text(json.dumps({"variable": variables}))
    values = {
        "plain": "visible-value",
        "db": {"password": "hunter22", "hosts": ["db-one", {"user": "root-user"}], "port": 5432},
        "bootstrap_data": encoded,
    }
    (tmp_path / "terraform.tfvars.json").write_text(json.dumps(values))
    known = Redactor()
    add_inputs(known, tmp_path)
    assert known.redact("visible-value hunter22 db-one root-user 5432") == (
        "visible-value (sensitive) (sensitive) (sensitive) 5432"
    )
    assert known.redact(f"x {encoded} y") == "x (sensitive) y"
    assert known.redact("runcmd: [kubeadm join --token abcdef.0123]") == REPLACEMENT
    assert known.redact("#cloud-config") == "#cloud-config"


@pytest.mark.parametrize("content", [b"", b"[]", b"\xff", b'{"variable": []}', b'{"variable": {"a": 1}}'])
def test_invalid_input_files_register_no_secrets(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "main.tf.json").write_bytes(content)
    (tmp_path / "terraform.tfvars.json").write_text('{"a": "visible-value"}')
    known = Redactor()
    add_inputs(known, tmp_path)
    add_inputs(known, tmp_path / "missing")
    assert vars(known) == vars(Redactor())


def test_sensitive_plan_values_are_registered() -> None:
    before = {"before": {"old": "secret1", "shown": "public"}, "before_sensitive": {"old": True}}
    after = {"after": {"list": ["public", {"deep": "secret2"}]}, "after_sensitive": {"list": [False, True]}}
    data = {"mode": "data", "values": {"key": "secret3", "id": "public"}, "sensitive_values": {"key": True}}
    managed = {"mode": "managed", "values": {"a": "public"}, "sensitive_values": True}
    root = {"resources": [managed], "child_modules": [{"child_modules": [{"resources": [data]}]}]}
    plan = {
        "resource_changes": [{"change": before | after}],
        "output_changes": {"o": {"after": "public", "after_sensitive": True}},
        "prior_state": {"values": {"root_module": root}},
    }
    add_plan(known := Redactor(), plan)
    assert known.redact("public secret1 secret2 secret3") == "public" + " (sensitive)" * 3


@settings(deadline=None)
@given(
    st.lists(st.text("abcd\n", min_size=4, max_size=8), max_size=4),
    st.lists(st.text("abcde\n", max_size=12), max_size=4),
)
def test_no_secret_survives(secrets: list[str], parts: list[str]) -> None:
    text = "".join(part + secret for part, secret in zip(parts, secrets, strict=False))
    redacted = redactor(*secrets).redact(text)
    for secret in secrets:
        assert secret not in redacted.replace(REPLACEMENT, "\0")


def test_compressed_data_is_redacted() -> None:
    rendered = base64.b64encode(gzip.compress(b"#cloud-config\ntoken: abcdef.0123456789abcdef\n")).decode()
    assert Redactor().redact_line(f'  + user_data = "{rendered}"') == '  + user_data = "(sensitive)"'


@given(st.lists(st.text("ab", min_size=1, max_size=7)), st.text("abc", max_size=30))
def test_index_finds_the_longest_needle_at_each_position(needles: list[str], text: str) -> None:
    expected = [
        (start, start + max(lengths))
        for start in range(len(text))
        if (lengths := [len(needle) for needle in needles if text.startswith(needle, start)])
    ]
    assert list(Needles(needles).find(text)) == expected


@pytest.mark.parametrize("pattern", ["password-{}", "the password of user {} is long"])
def test_work_for_a_line_does_not_depend_on_the_number_of_secrets(pattern: str) -> None:
    def calls(count: int) -> int:
        made, events = redactor(*map(pattern.format, range(count))), []
        assert made.redact_line(pattern.format(count - 1)) == REPLACEMENT
        sys.setprofile(lambda *_: events.append(None))
        try:
            made.redact_line('      + description = "the password-less login of user 5"')
        finally:
            sys.setprofile(None)
        return len(events)

    assert calls(1000) < 1.5 * calls(10)

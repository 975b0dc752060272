"""Validation of TLS options, and their effect on an SSL context."""

from __future__ import annotations

import ssl

import pytest

from captf_runtime.serving import TlsOptions
from captf_runtime.serving.tls_options import CIPHER_SUITES, GROUPS, VERSIONS


def test_default_options_keep_the_openssl_defaults() -> None:
    options = TlsOptions()
    assert options.problems() == []
    assert options.minimum_version is ssl.TLSVersion.TLSv1_2
    untouched, configured = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    options.configure(configured)
    assert configured.get_ciphers() == untouched.get_ciphers()


def test_unknown_values_are_reported() -> None:
    options = TlsOptions("VersionTLS14", ("TLS_NO_SUCH_SUITE", "TLS_AES_128_GCM_SHA256"), (1,))
    assert [(option, value) for option, value, _ in options.problems()] == [
        ("min-version", "VersionTLS14"),
        ("cipher-suites", "TLS_NO_SUCH_SUITE"),
        ("curve-preferences", "1"),
    ]


@pytest.mark.parametrize("version", VERSIONS)
def test_every_version_has_a_name(version: str) -> None:
    assert TlsOptions(version).problems() == []


@pytest.mark.parametrize(
    "suite", ["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", "TLS_RSA_WITH_AES_128_GCM_SHA256"]
)
def test_only_the_selected_tls12_suites_are_enabled(suite: str) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    TlsOptions(cipher_suites=(suite,)).configure(context)
    older = [cipher["name"] for cipher in context.get_ciphers() if cipher["protocol"] != "TLSv1.3"]
    assert older == [CIPHER_SUITES[suite]]


@pytest.mark.parametrize("group", [23, 24, 25])
def test_single_group_can_be_selected(group: int) -> None:
    assert group in GROUPS
    assert TlsOptions(groups=(group,)).problems() == []


@pytest.mark.parametrize(("group", "name"), [(29, "X25519"), (30, "X448"), (4588, "X25519MLKEM768")])
def test_other_group_is_accepted_only_if_python_can_select_it(group: int, name: str) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    problems = TlsOptions(groups=(group,)).problems()
    try:
        getattr(context, "set_groups", context.set_ecdh_curve)(name)
    except (ssl.SSLError, ValueError):
        ((option, value, why),) = problems
        assert (option, value) == ("curve-preferences", str(group))
        assert "this version of Python" in why
    else:
        assert problems == []


@pytest.mark.skipif(hasattr(ssl.SSLContext, "set_groups"), reason="this Python supports several groups")
def test_several_groups_are_rejected_if_python_does_not_support_them() -> None:
    ((option, value, why),) = TlsOptions(groups=(23, 24)).problems()
    assert (option, value) == ("curve-preferences", "23,24")
    assert "one group only" in why

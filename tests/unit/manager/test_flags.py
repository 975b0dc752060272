"""Parsing and validation of the flags of `captf-manager`."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from captf_controllers.durations import format_duration, parse_duration
from captf_controllers.manager import wiring
from captf_controllers.manager.main import SectionedOption, main
from captf_controllers.manager.options import ManagerOptions
from captf_runtime import log


@pytest.fixture(autouse=True)
def quiet() -> Iterator[None]:
    """Restore the log configuration that the other tests expect."""
    yield
    log.configure("warning", "text")


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[ManagerOptions]:
    """Replace the manager's startup, and collect the options that it would have been started with."""
    found: list[ManagerOptions] = []
    monkeypatch.setattr(wiring, "run_manager", found.append)
    monkeypatch.setenv("CAPTF_MANAGER_IMAGE", "example.com/captf:v1")
    return found


def start(*arguments: str, **environment: str) -> Result:
    return CliRunner().invoke(main, arguments, env=environment)


@pytest.mark.parametrize(
    ("arguments", "name", "value"),
    [
        ([], "insecure_diagnostics", False),
        (["--insecure-diagnostics"], "insecure_diagnostics", True),
        (["--insecure_diagnostics=true"], "insecure_diagnostics", True),
        (["--runner-events=false"], "runner_events", False),
        (["--namespace=1-a"], "namespace", "1-a"),
        (["--watch-filter=Team_a.1"], "watch_filter", "Team_a.1"),
        (["--leader-elect-namespace=$(UNUSED)"], "leader_elect", False),
        (["--sync-period", "1h30m"], "sync_period", 5400.0),
        (["--job-pod-keys=a,b", "--job_pod_keys", "c,"], "job_pod_keys", ("a", "b", "c")),
        (["--tls-curve-preferences=24"], "tls_curve_preferences", (24,)),
        (["--runner-image=example.com/other:v2"], "runner_image", "example.com/other:v2"),
        ([], "runner_image", "example.com/captf:v1"),
    ],
)
def test_flag_values_are_parsed_into_options(
    started: list[ManagerOptions], arguments: list[str], name: str, value: Any
) -> None:
    result = start(*arguments)
    assert result.exit_code == 0, result.output
    assert getattr(started[0], name) == value


def test_options_have_the_defaults_of_the_flags(started: list[ManagerOptions]) -> None:
    start()
    start("--terraformmachine-concurrency=3")
    assert started == [ManagerOptions(), ManagerOptions(concurrency={"terraformmachine": 3})]


@pytest.mark.parametrize(
    ("argument", "is_reported"),
    [
        ("--job-pod-keys=dedicated=infra:NoSchedule", True),
        ("--job-pod-keys=example.com/*", False),
    ],
)
def test_pod_key_that_matches_nothing_is_a_warning(
    started: list[ManagerOptions], argument: str, is_reported: bool
) -> None:
    assert ("matches no" in start(argument).output) == is_reported
    assert started


def test_runner_image_is_required_unless_the_manager_knows_its_pod(started: list[ManagerOptions]) -> None:
    result = start(CAPTF_MANAGER_IMAGE="")
    assert result.exit_code == 2
    assert re.search("--runner-image: .*CAPTF_MANAGER_IMAGE", result.output)
    pod = {"POD_NAME": "manager-0", "POD_NAMESPACE": "captf-system"}
    assert start(CAPTF_MANAGER_IMAGE="", **pod).exit_code == 0
    assert (started[0].runner_image, str(started[0].own_pod)) == ("", "captf-system/manager-0")


@pytest.mark.parametrize(("names", "own"), [("renamed", "renamed"), ("mesh manager", "manager"), ("a b", "")])
def test_manager_image_is_found_among_the_containers_of_its_pod(names: str, own: str) -> None:
    spec = {"containers": [{"name": name, "image": f"{name}:v1"} for name in names.split()]}
    assert wiring.image_of_manager({"spec": spec}) == (own and f"{own}:v1")


def test_missing_kubeconfig_fails_the_startup_without_a_traceback(tmp_path: Path) -> None:
    missing = tmp_path / "kubeconfig"
    result = start("--runner-image=x", f"--kubeconfig={missing}")
    assert isinstance(result.exception, SystemExit), "a user error prints no traceback"
    assert result.exit_code == 1
    assert f"kubeconfig {missing} does not exist" in result.output


def test_positional_arguments_and_malformed_values_are_rejected(started: list[ManagerOptions]) -> None:
    result = start("run", "now")
    assert result.exit_code == 2
    assert "captf-manager takes no positional arguments, got: run now" in result.output
    assert start("--sync-period=90").exit_code == start("--tls-curve-preferences=x25519").exit_code == 2
    assert started == []


def test_help_and_version() -> None:
    result = start("--help")
    assert result.exit_code == 0
    sections = ["Generic", "Leader election", "Webhook", "Runner", "Diagnostics", "Logs"]
    places = [result.output.index(f"{section}:") for section in sections]
    assert places == sorted(places)
    assert start("--version").output.startswith("captf-manager ")


#: Their types, defaults and sections are checked by `test_reference`.
FLAGS = [param.opts[0][2:] for param in main.params if isinstance(param, SectionedOption)]


@pytest.mark.parametrize(
    ("argument", "expected"),
    [
        *((f"--{flag}=0", "must be at least 1") for flag in FLAGS if flag.endswith("concurrency")),
        ("--max-active-jobs=-1", "must not be negative"),
        ("--cluster-max-active-jobs=-1", "must not be negative"),
        ("--namespace-max-active-jobs=-1", "must not be negative"),
        ("--image-inspect-allowed-registries=a/b", "must be a host"),
        ("--state-backups=-1", "must not be negative"),
        ("--sync-period=0", "must be greater than 0"),
        ("--drift-default-interval=-1s", "must be greater than 0"),
        ("--runner-image=example.com/captf:", "is not a valid image reference"),
        ("--webhook-port=65536", "must be between 1 and 65535"),
        ("--webhook-port=-1", "must be between 1 and 65535"),
        ("--health-addr=nowhere", "nowhere"),
        ("--profiler-address=1.2.3.4", "1.2.3.4"),
        ("--diagnostics-address=:99999", ":99999"),
        ("--tls-min-version=TLS12", "VersionTLS12"),
        ("--tls-cipher-suites=TLS_RSA_WITH_NOTHING", "TLS_RSA_WITH_NOTHING"),
        ("--tls-curve-preferences=1", "1"),
        ("--log-level=loud", "must be one of debug, info, warning, error"),
        ("--log-format=xml", "must be one of text, json"),
        ("--logging-format=xml", "must be one of text, json"),
        ("--namespace=a,b", "one manager for each"),
        ("--namespace=Team", "one namespace name"),
        ("--namespace=*", "omit the flag"),
        (f"--namespace={'a' * 64}", "at most 63"),
        ("--watch-filter=a,b", "one manager for each"),
        ("--watch-filter=key=a", "without the key"),
        ("--leader-elect-namespace=a.b", "one namespace name"),
        ("--v=-1", "must not be negative"),
        ("--feature-gates=MachinePool", "must be NAME=true or NAME=false"),
    ],
)
def test_invalid_flag_is_reported_with_its_value(
    started: list[ManagerOptions], argument: str, expected: str
) -> None:
    result = start(argument, "--leader-elect", "--leader-elect-lease-duration=1s")
    assert "\n  --leader-elect-lease-duration" in result.output, "all errors are reported together"
    assert result.exit_code == 2
    (line,) = [line for line in result.output.splitlines() if line.startswith(f"  {argument.split('=')[0]}")]
    assert expected in line
    assert argument.split("=")[1].removesuffix("s") in line, "the value is named"
    assert started == []


@pytest.mark.parametrize("times", ["10s 10s 2s", "15s 2.4s 2s", "15s 10s 0", "-15s -20s -30s"])
def test_election_times_are_validated_only_with_leader_election(
    started: list[ManagerOptions], times: str
) -> None:
    names = ("lease-duration", "renew-deadline", "retry-period")
    flags = [f"--leader-elect-{name}={value}" for name, value in zip(names, times.split(), strict=True)]
    assert start(*flags).exit_code == 0
    result = start("--leader-elect", *flags)
    assert result.exit_code == 2
    assert "--leader-elect-lease-duration" in result.output


@pytest.mark.parametrize(
    ("texts", "seconds"),
    [
        ("1h30m 1.5h +5400s", 5400),
        (".5s 0m0.5s 500ms 500000us 500000µs 500000000ns", 0.5),
        ("-5s", -5),
        ("0", 0),
    ],
)
def test_durations_are_parsed_and_formatted(texts: str, seconds: float) -> None:
    for text in (*texts.split(), format_duration(seconds)):
        assert parse_duration(text) == pytest.approx(seconds)


@pytest.mark.parametrize("text", ["", "90", "s", "1x", "1h 30m", "1h30", "--5s", "٣s", "1e3s", "inf"])
def test_invalid_duration_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="write it like 90s"):
        parse_duration(text)


def test_log_flags_take_precedence_over_environment_variables(started: list[ManagerOptions]) -> None:
    assert start("--log-format=json", CAPTF_LOG_LEVEL="debug").exit_code == 0
    assert log.get_level() == "debug"
    assert start("--log-level=warning", CAPTF_LOG_LEVEL="debug", CAPTF_LOG_FORMAT="json").exit_code == 0
    assert log.get_level() == "warning"
    for variable, value in (("CAPTF_LOG_LEVEL", "loud"), ("CAPTF_LOG_FORMAT", "xml")):
        result = start("--max-active-jobs=-1", **{variable: value})
        assert result.exit_code == 2
        assert f"{variable}={value}" in result.output, "the error names the variable, not the flag"
        assert "--max-active-jobs=-1" in result.output


@pytest.mark.parametrize("missing", ["POD_NAMESPACE", "SERVICE_ACCOUNT_NAME"])
def test_manager_warns_if_its_user_name_is_unknown(
    started: list[ManagerOptions], monkeypatch: pytest.MonkeyPatch, missing: str
) -> None:
    both = {"POD_NAMESPACE": "captf-system", "SERVICE_ACCOUNT_NAME": "captf-controller-manager"}
    result = start("--log-format=json", **both)
    assert "does not know its own user name" not in result.output
    for name, value in both.items():
        monkeypatch.setenv(name, value)
    assert wiring.manager_username() == "system:serviceaccount:captf-system:captf-controller-manager"
    result = start("--log-format=json", **{**both, missing: ""})
    assert result.exit_code == 0, "the manager still starts"
    (line,) = [line for line in result.output.splitlines() if "does not know its own user name" in line]
    assert '"level":"warning"' in line
    for part in (*both, "metadata.namespace", "spec.serviceAccountName", "spec.providerID", "no machine"):
        assert part in line
    monkeypatch.setenv(missing, "")
    assert wiring.manager_username() == "", "no user is treated as the manager"


def test_every_flag_is_logged_once_with_its_value(started: list[ManagerOptions]) -> None:
    result = start("--namespace=team-a", "--log-format=json", "--tls-curve-preferences=23")
    assert result.exit_code == 0
    logged = re.findall(r'FLAG: --([a-z-]+)=\\"(.*?)\\"', result.output)
    assert [flag for flag, _ in logged] == sorted(FLAGS)
    some = {
        "namespace": "team-a",
        "tls-curve-preferences": "23",
        "sync-period": "10m",
        "leader-elect": "false",
    }
    assert some.items() < set(logged)
    assert '"contract":"v1beta2"' in result.output


@pytest.mark.parametrize(
    ("arguments", "level"), [("--v=2", "info"), ("--v=4", "debug"), ("--v=5 --log-level=warning", "warning")]
)
def test_flags_of_the_cluster_api_operator_are_accepted(
    started: list[ManagerOptions], arguments: str, level: str
) -> None:
    gates = "--feature-gates=ClusterTopology=true,MachinePool=false"
    assert start(gates, *arguments.split()).exit_code == 0
    assert log.get_level() == level


def test_logging_format_selects_the_log_format(started: list[ManagerOptions]) -> None:
    assert not start("--logging-format=text").output.startswith("{")
    assert start("--logging-format=text", "--log-format=json").output.startswith("{")

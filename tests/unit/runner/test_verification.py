"""A Job reads the manager's request, and compares its pod's credentials with the tested ones."""

from __future__ import annotations

import hmac
import json
from pathlib import Path

import pytest
from tests.support.fake_runtime import FakeImage
from tests.unit.runner.verification_inputs import CLOUD, DNS, TESTED, credentials, pod

from captf_controllers.runner.errors import PrepareError
from captf_controllers.runner.missing.verification import (
    PodCredentials,
    Verification,
    installed_providers,
    read_verification,
)
from captf_controllers.runner.mounts import credentials_directory
from captf_controllers.runner.plan.summary import Plan
from captf_controllers.runner.protocol.result import EMPTY_PLAN_HASH
from captf_controllers.runner.protocol.verification import OTHER_PROVIDERS, REQUEST_FILE, VerificationReport

NEW = ("other", credentials("new").fingerprint("other"))


@pytest.mark.parametrize(
    ("tested", "untested"),
    [
        ({}, {CLOUD, DNS}),
        ({OTHER_PROVIDERS: TESTED}, {CLOUD, DNS}),
        ({OTHER_PROVIDERS: NEW}, set()),
        ({CLOUD: NEW}, {DNS}),
        ({OTHER_PROVIDERS: NEW, DNS: TESTED}, {DNS}),
    ],
)
def test_credentials_are_tested_for_each_provider(tested: dict[str, object], untested: set[str]) -> None:
    assert pod("new", tested=tested).untested([CLOUD, DNS]) == untested


def test_content_of_variables_and_volumes_is_part_of_the_credentials() -> None:
    east = PodCredentials({}, {"REGION": "east"}, ["REGION"], {"cloud/region": b"east"})
    assert east._replace(environ={"REGION": "east", "POD": "b"}).fingerprint("s") == east.fingerprint("s")
    for west in (east._replace(environ={"REGION": "west"}), east._replace(volumes={"cloud/region": b"west"})):
        assert west.fingerprint("s") != east.fingerprint("s")


def test_fingerprint_of_earlier_releases_still_matches() -> None:
    stored = hmac.new(b"s", b'[["KEY", "6b", "k"]]', "sha256").hexdigest()[:24]
    assert credentials("k").fingerprint("s") == stored


def test_key_that_changed_after_the_volume_was_mounted_is_untested() -> None:
    changed = credentials("old")._replace(environ={"KEY": "new"})
    assert Verification.of(pod().request, changed).untested([CLOUD]) == {CLOUD}


def test_fingerprint_depends_on_the_secret_salt() -> None:
    assert pod(salt="other").credentials != pod().credentials


def test_report_before_a_plan_has_only_the_credentials() -> None:
    assert pod().first_report == VerificationReport(TESTED[1], (OTHER_PROVIDERS,))


def test_job_without_a_request_verifies_and_reports_nothing(tmp_path: Path) -> None:
    verification = read_verification(tmp_path, tmp_path / "captf/config", {})
    assert (verification.wanted, verification.first_report, verification.untested([CLOUD])) == (
        False,
        None,
        set(),
    )


def test_job_verifies_unless_it_has_no_resources_or_may_miss_them() -> None:
    verifications = pod(), pod(has_resources=False), pod(allow_missing=True)
    assert [one.wanted for one in verifications] == [True, False, False]


def test_installed_providers_are_those_of_the_lock_file_with_an_account(tmp_path: Path) -> None:
    assert installed_providers(tmp_path) == set()
    blocks = (f'provider "example.com/{name}" {{}}\n' for name in (CLOUD, "hashicorp/random"))
    (tmp_path / ".terraform.lock.hcl").write_text("".join(blocks))
    assert installed_providers(tmp_path) == {CLOUD}


@pytest.mark.parametrize("text", ["[]", '{"allowMissing": true}'])
def test_request_of_another_release_is_rejected(tmp_path: Path, text: str) -> None:
    (tmp_path / REQUEST_FILE).write_text(text)
    with pytest.raises(PrepareError, match="is not a request of this release"):
        read_verification(tmp_path, tmp_path / "captf/config", {})


def test_only_the_keys_of_the_mounted_secret_are_credentials(tmp_path: Path) -> None:
    config = tmp_path / "captf/config"
    mounted = credentials_directory(config)
    (mounted / "folder").mkdir(parents=True)
    (mounted / "..data").write_text("of the kubelet")
    (mounted / "KEY").write_text("key")
    (tmp_path / REQUEST_FILE).write_text("{}")
    expected = PodCredentials({"KEY": b"key"}, {}, (), {}).fingerprint("")
    assert read_verification(tmp_path, config, {}).credentials == expected


def test_hash_of_a_plan_covers_its_missing_resources_and_untested_credentials() -> None:
    plans = Plan({}, (), (), missing=("vm",)), Plan({}, (), (), untested=(CLOUD,))
    assert len({EMPTY_PLAN_HASH, *(plan.summarise(bytes(32)).hash for plan in plans)}) == 3


@pytest.mark.parametrize("op", ["apply", "refresh", "destroy"])
def test_unreadable_plan_file_stops_the_job(tmp_path: Path, op: str) -> None:
    image = FakeImage(tmp_path)
    (image.config / REQUEST_FILE).write_text(json.dumps({"has_resources": True}))
    ran = image.run(op)
    assert (ran.exit, ran.calls[-1][0]) == (1, "plan")
    assert "missing resources cannot be detected" in ran.error["tail"]

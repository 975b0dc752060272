"""The message of a Job whose module needs the Kubernetes token."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.support.fake_runtime import FakeImage, failure, prints

FIELD = "spec.jobs.automountServiceAccountToken"
REFUSED = 'Post "http://localhost/api/v1/namespaces": dial tcp [::1]:80: connect: connection refused'


@pytest.mark.parametrize(
    ("error", "has_token", "names_field"),
    [
        (REFUSED, False, True),
        (
            "Kubernetes cluster unreachable: invalid configuration: no configuration has been provided",
            False,
            True,
        ),
        (
            f"{'x' * 900} open /var/run/secrets/kubernetes.io/serviceaccount/token: no such file {'x' * 900}",
            False,
            True,
        ),
        (REFUSED, True, False),
        ("the quota is exceeded", False, False),
    ],
    ids=["kubernetes", "helm", "long error", "has a token", "other error"],
)
def test_failure_names_the_field(tmp_path: Path, error: str, has_token: bool, names_field: bool) -> None:
    image, account = FakeImage(tmp_path), tmp_path / "account"
    image.environ["CAPTF_SERVICE_ACCOUNT_DIR"] = str(account)
    if has_token:
        account.mkdir()
        (account / "token").write_text("not-a-real-token")
    image.script("apply", prints(failure(error)) + "exit 1")
    assert (FIELD in image.run("apply").error["tail"]) == names_field

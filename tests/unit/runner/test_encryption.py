"""The runner tells OpenTofu's state encryption from other blocks with the name `encryption`."""

from __future__ import annotations

from pathlib import Path

import pytest

from captf_controllers.runner.terraform.encryption import encryption_warning


@pytest.mark.parametrize(
    ("file", "text", "expected"),
    [
        (
            "a.tofu",
            "terraform {\n  encryption {\n    # Set by TF_ENCRYPTION\n    state { enforced = true }",
            True,
        ),
        ("a.tf.json", '{"terraform": {"encryption": {"key_provider": {"pbkdf2": {}}}}}', True),
        ("a.tf", 'resource "bucket" "a" {\n  encryption {\n    method = "kms"', False),
        ("a.tf", "terraform {\n  # encryption {\n  #   state { enforced = true }", False),
        ("README.md", "terraform {\n  encryption {\n    state { enforced = true }", False),
    ],
)
def test_only_state_encryption_causes_a_warning(tmp_path: Path, file: str, text: str, expected: bool) -> None:
    (tmp_path / file).write_text(text)
    assert bool(encryption_warning(str(tmp_path))) is expected

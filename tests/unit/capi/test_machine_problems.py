"""Tests of the sentences about what Cluster API reports."""

from __future__ import annotations

import pytest

from captf_controllers.capi.machine_problems import deletion_progress


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("* MachineDeployments: workers", "WaitingForWorkersDeletion: * MachineDeployments: workers"),
        ("Waiting for the workers to be deleted", "Waiting for the workers to be deleted"),
        ("", "WaitingForWorkersDeletion"),
    ],
)
def test_deletion_progress_names_the_reason_unless_the_message_is_a_sentence(
    message: str, expected: str
) -> None:
    deleting = {
        "type": "Deleting",
        "status": "True",
        "reason": "WaitingForWorkersDeletion",
        "message": message,
    }
    cluster = {"metadata": {"name": "prod"}, "status": {"conditions": [deleting]}}
    assert list(deletion_progress(cluster)) == [f"Cluster API reports: {expected}"]

"""Deletes the namespace of an object, or leaves a TerraformCluster without its Cluster."""

from __future__ import annotations

from tests.support.deletion_case import Case
from tests.support.steps import Scenario, do, run_steps

from captf_controllers.api import labels
from captf_runtime.objects import NAMESPACE

OTHER = "other"


def drop_owner_of_cluster(case: Case) -> None:
    """Leave the TerraformCluster as a restore does: with its label, but without an owner reference."""
    metadata = {"ownerReferences": None, "labels": {labels.CLUSTER_NAME: "prod"}}
    case.harness.patch("TerraformCluster", "prod", {"metadata": metadata})


RESTORED_WITHOUT_CLUSTER = Scenario(do.delete_cluster, drop_owner_of_cluster)


def delete_namespace(case: Case) -> None:
    case.harness.create(NAMESPACE, {"metadata": {"name": OTHER}})
    run_steps(case, do.delete_namespace, do.collect_garbage, do.settle)

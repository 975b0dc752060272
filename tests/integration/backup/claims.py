"""Gives the machine of a backup an IP address claim."""

from __future__ import annotations

from tests.support.backup_site import Site
from tests.support.environment import TEAM

from captf_controllers.api import labels
from captf_controllers.api.kinds import IP_ADDRESS_CLAIM
from captf_runtime.objects import uid_of

M1 = ("TerraformMachine", "m1")


def add_claim(site: Site) -> None:
    metadata = {"name": "m1-0", "labels": {labels.OWNER_UID: uid_of(site.harness.get(*M1))}}
    site.harness.create(IP_ADDRESS_CLAIM, {"metadata": metadata, "spec": {"clusterName": "prod"}}, TEAM)

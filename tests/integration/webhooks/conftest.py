"""The API server that the tests of one module share."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from tests.integration.webhooks.environment import (
    GROUP_KINDS,
    GROUPS,
    AdmissionEnvironment,
    open_definition,
)
from tests.support.fake_server import definitions

from captf_controllers.api import kinds
from captf_runtime.client import Client
from captf_runtime.testing.apiserver import ApiServer


@pytest.fixture(scope="module")
def admission(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AdmissionEnvironment]:
    crds = [*definitions(), *map(open_definition, GROUP_KINDS)]
    with ApiServer(rbac=True, controllers=False, crds=crds) as server, ExitStack() as stack:
        warnings: list[str] = []
        users = {
            user: stack.enter_context(
                Client.from_config(
                    kubeconfig=server.kubeconfig(user=user, groups=[group]), on_warning=warnings.append
                )
            )
            for user, group in GROUPS.items()
        }
        created = AdmissionEnvironment(
            users, tmp_path_factory.mktemp("certificate"), warnings, server.kubeconfig()
        )
        created.grant_alice("team", apiGroups=[kinds.GROUP], resources=["*"], verbs=["*"])
        stack.callback(created.stop)
        created.start()
        yield created

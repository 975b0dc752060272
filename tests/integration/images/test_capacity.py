"""A TerraformMachineTemplate publishes the capacity and the platform from its spec and its image's labels."""

from __future__ import annotations

import json

import pytest
from tests.integration.images.stub_registry import StubRegistry
from tests.support.environment import TEAM, Harness

from captf_controllers.api.images import CAPACITY_LABEL, NODE_INFO_LABEL
from captf_controllers.api.kinds import TERRAFORM_MACHINE_TEMPLATE as TEMPLATE
from captf_controllers.controllers.machine_template import publish_capacity
from captf_controllers.images.capacity import parse_capacity, parse_node_info
from captf_controllers.images.registry import CACHE_SECONDS
from captf_runtime.controller import Request, Result
from captf_runtime.objects import Object

CAPACITY, ARM = {"cpu": "4", "memory": "16Gi"}, {"architecture": "arm64", "operatingSystem": "linux"}
LABELS = {CAPACITY_LABEL: json.dumps(CAPACITY), NODE_INFO_LABEL: json.dumps(ARM)}


class Template:
    """A template whose image is in the stub registry."""

    def __init__(self, harness: Harness, server: StubRegistry) -> None:
        self.harness, self.server = harness, server
        self.registries = dict(harness.env.registries)
        self.result: Result | None = None
        server.labels = LABELS
        spec = {"source": {"image": f"{server.host}/x:v1"}, "jobs": {"imagePullSecrets": [{"name": "pull"}]}}
        harness.create(TEMPLATE, {"metadata": {"name": "t"}, "spec": {"template": {"spec": spec}}}, TEAM)

    def reconcile(self, **spec: object) -> tuple[Object, str]:
        """Change the spec, reconcile before and after the lookup, and return the status and its condition."""
        client, clock = self.harness.client, self.harness.clock
        client.patch(TEMPLATE, "t", {"spec": spec}, TEAM)
        self.harness.advance(CACHE_SECONDS)
        for _ in range(2):
            self.server.respond()
            self.result = publish_capacity(client, Request(TEAM, "t"), None, clock.now(), "", self.registries)
        status = client.get(TEMPLATE, "t", TEAM)["status"]
        return status, "{status}/{reason}: {message}".format_map({"message": ""} | status["conditions"][0])


@pytest.fixture
def template(harness: Harness, registry_server: StubRegistry) -> Template:
    registry_server.respond()
    return Template(harness, registry_server)


def test_labels_are_read_once_and_the_spec_takes_precedence(template: Template) -> None:
    status, _ = template.reconcile()
    assert (status["capacity"], status["nodeInfo"], template.result) == (CAPACITY, ARM, None)
    assert status["capacitySource"] == {"source": "Image", "image": f"{template.server.host}/x:v1"}
    requests = template.server.requests
    assert (template.reconcile()[0], template.server.requests) == (status, requests)

    status, _ = template.reconcile(capacity={"cpu": "8"})
    assert (status["capacity"], status["nodeInfo"]) == ({"cpu": "8"}, ARM)
    assert status["capacitySource"]["source"] == "Spec"
    status, _ = template.reconcile(capacity=None, nodeInfo={"architecture": "s390x"})
    assert (status["capacity"], status["nodeInfo"]) == (CAPACITY, ARM | {"architecture": "s390x"})


def test_operating_system_defaults_to_linux_and_a_missing_architecture_is_reported(
    template: Template,
) -> None:
    template.server.labels = {CAPACITY_LABEL: json.dumps(CAPACITY)}
    status, condition = template.reconcile()
    assert status["nodeInfo"] == {"operatingSystem": "linux"}
    assert condition.startswith("True/CapacityResolved: The architecture is not declared")

    stored_by_0_5_0 = {"status": {"nodeInfo": None}}
    template.harness.client.patch(TEMPLATE, "t", stored_by_0_5_0, TEAM, subresource="status")
    assert template.reconcile()[0]["nodeInfo"] == {"operatingSystem": "linux"}

    windows = {"architecture": "amd64", "operatingSystem": "windows"}
    status, condition = template.reconcile(nodeInfo=windows)
    assert (status["nodeInfo"], condition) == (windows, "True/CapacityResolved: ")


def test_registry_is_not_queried_unless_it_is_allowed_and_needed(template: Template) -> None:
    requests = template.server.requests
    assert template.reconcile(capacity=CAPACITY, nodeInfo=ARM)[0]["nodeInfo"] == ARM
    template.registries.clear()
    status, condition = template.reconcile(capacity=None, nodeInfo=None)
    assert not status.keys() & {"capacity", "nodeInfo", "capacitySource"}
    assert condition.startswith("True/CapacityNotDeclared")
    assert "--image-inspect-allowed-registries" in condition
    assert (template.server.requests, template.result) == (requests, None)


def test_failing_registry_blocks_nothing_and_is_retried(template: Template) -> None:
    template.server.failing = True
    status, condition = template.reconcile()
    assert condition.startswith("False/ImageInspectFailed")
    assert "status 503" in condition
    assert (status["observedGeneration"], template.result is not None) == (1, True)
    status, condition = template.reconcile(capacity={"cpu": "8"})
    assert (status["capacity"], condition[:4], template.result is not None) == ({"cpu": "8"}, "True", True)
    template.server.failing = False
    assert (template.reconcile()[0]["nodeInfo"], template.result) == (ARM, None)


def test_values_from_the_image_are_kept_while_the_registry_fails(template: Template) -> None:
    template.reconcile()
    template.server.failing = True
    template.harness.advance(CACHE_SECONDS)
    for change in ("a", "b"):
        status, _ = template.reconcile(template={"metadata": {"labels": {"change": change}}})
        assert (status["capacity"], status["nodeInfo"]) == (CAPACITY, ARM)
    assert template.result is not None


def test_invalid_label_is_reported_and_the_other_is_published(template: Template) -> None:
    template.server.labels = LABELS | {CAPACITY_LABEL: '{"memory":"16GB"}'}
    status, condition = template.reconcile()
    assert ("capacity" in status, status["nodeInfo"]) == (False, ARM)
    assert condition.startswith("False/CapacityLabelInvalid: The label io.captf.capacity")
    template.server.labels = LABELS
    assert template.reconcile()[0]["capacity"] == CAPACITY


@pytest.mark.parametrize(
    "label",
    [
        *(
            "",
            "{}",
            "[1]",
            "[" * 4000,
            '{"cpu":"-1"}',
            '{"cpu":true}',
            '{"cpu":1.5}',
            '{"a b":"1"}',
            '{"cpu":"1\\n"}',
        ),
        *('{"architecture":["x"]}', '{"architecture":"x86"}', '{"operatingSystem":""}'),
    ],
    ids=lambda label: label[:24],
)
def test_malformed_labels_are_rejected(label: str) -> None:
    for parse in (parse_capacity, parse_node_info):
        with pytest.raises(ValueError, match=r"^(must|may) "):
            parse(label)

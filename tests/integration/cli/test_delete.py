"""Tests of ``captf delete``. The controllers and a stand-in for Cluster API act between two polls of the command."""

from __future__ import annotations

import json
import socket
from collections.abc import Callable
from contextlib import suppress

import pytest
from tests.integration.cli.machines import add_joined
from tests.support import state_secrets
from tests.support.command_line import CommandLine, CommandResult
from tests.support.deletion_preview import CREATED, assert_preview_came_true, workload_objects
from tests.support.environment import OUTPUTS, TEAM, Harness, secret
from tests.support.paths import REPOSITORY
from tests.support.pool_machines import MemberPool, pool_outputs
from tests.support.samples import assert_sample

from captf_controllers.api.kinds import CLUSTER, MACHINE, WORKLOAD_KINDS
from captf_controllers.api.owner import Owner
from captf_controllers.cli.delete import command, workload
from captf_controllers.jobs.views import view_job
from captf_controllers.localenv.cluster_deletion import add_cluster_finalizer, continue_cluster_deletion
from captf_controllers.state.descriptions import Description
from captf_controllers.state.not_found_notes import write_notes
from captf_controllers.state.protection import discard
from captf_runtime.client import NotFound
from captf_runtime.objects import (
    EVENTS_V1,
    SECRET,
    SERVICE,
    Kind,
    Object,
    format_micro_time,
    is_deleting,
    name_of,
)
from captf_runtime.testing.faults import Match, forbidden

TFC, TFM, TFMP = "TerraformCluster", "TerraformMachine", "TerraformMachinePool"
VOLUME = Kind("", "v1", "PersistentVolume", "persistentvolumes", namespaced=False)
PASSWORD = "hunter2-hunter2"


def resource(address: str, attributes: Object, key: str | None = None) -> Object:
    type_, name = address.split(".")
    marks = [[{"type": "get_attr", "value": "password"}]] if "password" in attributes else []
    instance = {"attributes": attributes, "sensitive_attributes": marks} | ({"index_key": key} if key else {})
    return {"module": "module.role", "mode": "managed", "type": type_, "name": name, "instances": [instance]}


def outputs_of(kind: str, name: str) -> Object:
    return OUTPUTS[kind] | ({"provider_id": f"noop:///{name}"} if kind == TFM else {})


class Site:
    """The Cluster `prod` and its platform, on which a successful destroy Job removes the resources of its object."""

    def __init__(self, captf: CommandLine) -> None:
        self.captf = captf
        self.harness = captf.harness
        self.resources: dict[str, dict[str, str]] = {}
        self.failing: set[str] = set()
        self.add(TFC, "prod", "hcloud_network.main")
        add_cluster_finalizer(self.harness.client, "prod", TEAM)

    def add(self, kind: str, name: str, address: str = "hcloud_server.node", **spec: object) -> None:
        self.harness.restart()  # No informer frees the Job slots of the earlier objects.
        self.harness.add(kind, name, **spec)
        self.harness.settle(kind, name)
        self.harness.finish_job(self.harness.running_job(name), state=outputs_of(kind, name))
        self.harness.settle(kind, name)
        self.resources[name] = {name: str(4711 + len(self.resources))}
        self.write_state(kind, name, resource(address, {"name": name, "id": self.resources[name][name]}))

    def write_state(self, kind: str, name: str, *resources: Object, outputs: Object | None = None) -> None:
        serial = self.harness.serial(kind, name) + 1
        state = json.loads(state_secrets.document(serial=serial, outputs=outputs or outputs_of(kind, name)))
        content = json.dumps(state | {"resources": resources}).encode()
        self.harness.write_state(kind, name, payload=state_secrets.payload(content))
        self.harness.settle(kind, name)

    def lose_state(self, name: str) -> None:
        for chunk in self.harness.state_secrets(TFM, name):
            discard(self.harness.client, TEAM, name_of(chunk))

    def platform(self) -> dict[str, str]:
        return {name: id_ for resources in self.resources.values() for name, id_ in resources.items()}

    def is_deleted(self) -> bool:
        with suppress(NotFound):
            return is_deleting(self.harness.client.get(CLUSTER, "prod", TEAM))
        return True

    def step(self, seconds: float) -> None:
        """Let the running Jobs end, and let Cluster API and the controllers take one step."""
        harness = self.harness
        harness.advance(seconds)
        continue_cluster_deletion(harness.client, "prod", TEAM)
        for kind in WORKLOAD_KINDS:
            for name in map(name_of, harness.client.list(kind, TEAM)):
                for job in harness.jobs(name, op="destroy"):
                    if not view_job(job).is_finished:
                        harness.finish_job(job, "failed" if name in self.failing else "succeeded")
                        if name not in self.failing:
                            del self.resources[name]
                harness.settle(kind.kind, name)
        self.store_events()

    def store_events(self) -> None:
        for event in self.harness.events.of("Destroyed"):
            fields = {key: event[key] for key in ("type", "reason", "action", "note")} | {
                "metadata": {"generateName": "event-"},
                "regarding": {key: event[key] for key in ("kind", "namespace", "name", "uid")},
                "eventTime": format_micro_time(self.harness.clock.now()),
                "reportingController": "captf.io/manager",
                "reportingInstance": "manager",
            }
            self.harness.create(EVENTS_V1, fields, TEAM)
        self.harness.events.events.clear()

    def delete(self, words: str, between: Callable[[float], object] | None = None) -> CommandResult:
        return self.captf.run("delete", *words.split(), between=between or self.step)

    def preview(self, target: str = "cluster prod") -> Object:
        found = self.delete(f"{target} --dry-run -o json")
        assert found.code == 0, found.text
        return found.json

    def effect(self, name: str) -> Object:
        return next(one for one in self.preview()["objects"] if one["name"] == name)


def document(result: CommandResult) -> Object:
    """Return the JSON between the progress and the error, which are on standard error."""
    return json.JSONDecoder().raw_decode(result.text, result.text.index("{\n"))[0]


@pytest.fixture(autouse=True)
def dry_runs(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip the dry run of the request on the fake API server, which serves none."""
    if not request.node.get_closest_marker("real_apiserver"):
        monkeypatch.setattr(command, "_denial", lambda *_: "")


@pytest.fixture
def site(captf: CommandLine) -> Site:
    site = Site(captf)
    site.add(TFM, "web")
    return site


def connect_workload_cluster(harness: Harness, kubeconfig: str) -> None:
    harness.create(SECRET, secret("prod-kubeconfig", {"value": kubeconfig}), TEAM)


# The preview


@pytest.mark.real_apiserver
def test_deletion_does_what_its_preview_shows(captf: CommandLine, harness: Harness) -> None:
    site = Site(captf)
    site.add(TFM, "web")
    site.add(TFM, "db", deletionPolicy="Retain")
    site.add(TFMP, "workers", "hcloud_server.member")
    connect_workload_cluster(harness, captf.kubeconfig.read_text())
    service, volume = workload_objects()
    harness.create(SERVICE, service)
    harness.create(VOLUME, volume)
    folder = {key: volume["spec"][key] for key in ("capacity", "accessModes")} | {
        "hostPath": {"path": "/data"}
    }
    harness.create(VOLUME, {"metadata": {"name": "on-a-node"}, "spec": folder})
    before = site.platform()

    preview = site.preview()
    assert not site.is_deleted()
    assert harness.jobs("web", op="destroy") == []
    finished = site.delete("cluster prod --yes -o json")

    assert finished.code == 0, finished.text
    assert site.platform().keys() == {"db"}
    assert_preview_came_true(preview, document(finished), before, site.platform(), CREATED)


def test_machines_inherit_retain_and_an_externally_managed_one_is_retained(site: Site) -> None:
    site.add(TFM, "other", deletionPolicy="Destroy")
    site.add(TFM, "external", deletionPolicy="Destroy")
    site.harness.patch(TFM, "external", {"metadata": {"annotations": {"cluster.x-k8s.io/managed-by": ""}}})
    site.harness.patch(TFC, "prod", {"spec": {"deletionPolicy": "Retain"}})
    site.harness.add(TFM, "new", deletionPolicy="Destroy")

    actions = {one["name"]: one["action"] for one in site.preview()["objects"]}

    assert actions == {
        "prod": "retain",
        "web": "retain",
        "external": "retain",
        "other": "destroy",
        "new": "none",
    }
    assert site.preview("machine web")["objects"][0]["policy"] == "Retain"


def test_preview_names_data_disks_and_leftovers_but_no_sensitive_value(site: Site) -> None:
    site.add(TFM, "db", variables={"data_disks_gib": [100]})
    site.write_state(
        TFM,
        "db",
        resource("cloud_user.admin", {"name": "admin", "id": f"admin:{PASSWORD}", "password": PASSWORD}),
        resource("random_string.key", {"id": PASSWORD[::-1]}),
        resource("cloud_volume.logs", {"id": "vol-7", "skip_destroy": True}),
    )

    text = site.delete("cluster prod --dry-run").text
    finished = site.delete("cluster prod --yes -o json")

    assert "Data disks that are erased:\n  the disks of db\n\n" in text
    assert "module.role.cloud_volume.logs (ID vol-7): skip_destroy = true" in text
    assert "Plan: 4 resources to destroy, 1 to keep." in text
    result = document(finished)["result"]
    remaining = [(one["reason"], each["id"]) for one in result["mayRemain"] for each in one["resources"]]
    assert remaining == [("KeptByArgument", "vol-7")]
    assert "vol-7" not in json.dumps(result["destroyed"])
    for hidden in (PASSWORD, PASSWORD[::-1]):
        assert hidden not in text + finished.text


def test_running_apply_is_no_hold_but_makes_the_list_incomplete(site: Site) -> None:
    site.harness.add(TFM, "new")
    site.harness.settle(TFM, "new")

    effect = site.effect("new")

    assert (effect["action"], effect["complete"], effect["hold"]) == ("destroy", False, "")
    assert "may create more resources" in effect["warning"]


def test_shared_instance_holds_the_deletion_of_one_machine_but_not_of_the_cluster(site: Site) -> None:
    assert site.preview("machine web")["holds"] == []
    site.harness.add(TFM, "twin", providerID="noop:///web")

    assert "also belongs to TerraformMachine twin" in site.preview("machine web")["holds"][0]
    assert site.preview()["holds"] == []


def test_large_cluster_takes_the_same_requests_and_is_summarized(site: Site) -> None:
    def requests() -> int:
        site.harness.forget_requests()
        site.preview()
        return len(site.harness.server.requests.select())

    small = requests()
    for number in range(20):
        site.add(TFM, f"m{number}")

    assert requests() == small
    summary = site.delete("cluster prod --dry-run").text
    assert (
        "  21 TerraformMachines, 1 TerraformCluster\n    21 hcloud_server\n    1 hcloud_network\n" in summary
    )
    assert "m19" not in summary
    assert (
        "module.role.hcloud_server.node (name m19, ID 4732)"
        in site.delete("cluster prod --dry-run -o wide").text
    )


def test_silent_workload_cluster_is_reported_and_skipped(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(workload, "_TIMEOUT_SECONDS", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        kubeconfig = {
            "current-context": "prod",
            "contexts": [{"name": "prod", "context": {"cluster": "prod", "user": "admin"}}],
            "clusters": [
                {"name": "prod", "cluster": {"server": f"https://127.0.0.1:{silent.getsockname()[1]}"}}
            ],
            "users": [{"name": "admin", "user": {"token": "token"}}],
        }
        connect_workload_cluster(site.harness, json.dumps(kubeconfig))
        result = site.delete("cluster prod --yes")

    assert result.code == 0, result.text
    assert result.text.count("The cluster's load balancers and volumes are unknown: ") == 2


@pytest.mark.parametrize(
    ("owner", "sentence"),
    [
        ("MachineSet", "The Machine will be replaced, because it belongs to MachineSet prod."),
        ("Cluster", "The Machine will not be replaced."),
    ],
)
def test_preview_says_whether_a_machine_is_replaced(site: Site, owner: str, sentence: str) -> None:
    reference = {"apiVersion": MACHINE.api_version, "kind": owner, "name": "prod", "uid": "1"}
    site.harness.client.patch(MACHINE, "web", {"metadata": {"ownerReferences": [reference]}}, TEAM)

    assert sentence in site.delete("machine web --dry-run").text


def test_preview_warns_about_the_only_copy_of_etcd(site: Site) -> None:
    add_joined(site.harness, "first", control_plane=True)
    reference = {"apiVersion": MACHINE.api_version, "kind": "ControlPlane", "name": "prod", "uid": "1"}
    site.harness.client.patch(MACHINE, "first", {"metadata": {"ownerReferences": [reference]}}, TEAM)

    alone = site.delete("machine first --dry-run").text
    add_joined(site.harness, "second", control_plane=True)
    with_another = site.delete("machine first --dry-run").text

    assert "TerraformMachine first: it may have the only copy of etcd" in alone
    assert "The Machine will not be replaced." in alone
    assert "etcd" not in with_another
    assert "The Machine will be replaced" in with_another


# The request


@pytest.mark.real_apiserver
def test_denied_deletion_is_shown_before_the_question(site: Site) -> None:
    site.harness.server.faults.add(Match(verb="delete", resource="clusters"), forbidden("prod is protected"))

    result = site.delete("cluster prod")

    assert result.code == 1
    assert "name web" in result.text
    assert "nothing was deleted: " in result.text
    assert "prod is protected" in result.text


def test_deletion_needs_a_confirmation(site: Site) -> None:
    assert "pass --yes" in site.delete("cluster prod").text
    assert site.delete("cluster prod -o json").code == 2
    assert "specify machine NAME instead" in site.delete("tfm web --yes").text
    assert not site.is_deleted()


def recreate_cluster(site: Site) -> None:
    client = site.harness.client
    old = client.patch(CLUSTER, "prod", {"metadata": {"finalizers": None}}, TEAM)
    client.delete(CLUSTER, "prod", TEAM, propagation_policy="Background")
    site.harness.create(CLUSTER, {"metadata": {"name": "prod"}, "spec": old["spec"]}, TEAM)


@pytest.mark.parametrize(
    "change",
    [
        recreate_cluster,
        lambda site: site.add(TFM, "new"),
        lambda site: site.harness.patch(TFM, "db", {"spec": {"deletionPolicy": "Destroy"}}),
        lambda site: site.write_state(TFM, "web", resource("hcloud_server.node", {"name": "web", "id": "1"})),
    ],
    ids=["cluster", "machine", "policy", "resource"],
)
def test_nothing_is_deleted_after_a_change_during_the_question(
    site: Site, monkeypatch: pytest.MonkeyPatch, change: Callable[[Site], object]
) -> None:
    site.add(TFM, "db", deletionPolicy="Retain")
    monkeypatch.setattr(command, "ask", lambda *_: change(site))

    result = site.delete("cluster prod")

    assert result.code == 1
    assert "changed after the preview, so nothing was done" in result.text
    assert not site.is_deleted()


# The progress and the result


def test_interrupted_command_resumes_without_a_question(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.add(TFM, "db", deletionPolicy="Retain")
    monkeypatch.setattr(command, "ask", lambda *_: None)

    def interrupt(seconds: float) -> None:
        site.step(seconds)
        raise KeyboardInterrupt

    interrupted = site.delete("cluster prod", interrupt)
    assert interrupted.code == 130
    assert "The deletion continues. To follow it, run captf delete cluster prod -n team-a" in interrupted.text
    assert site.harness.find(TFM, "db") is None
    monkeypatch.undo()

    resumed = site.delete("cluster prod")
    assert resumed.code == 0, resumed.text
    assert "is deleted: 2 resources destroyed, 1 retained, 0 may remain." in resumed.text


def test_top_shows_how_far_a_deletion_is(site: Site) -> None:
    site.add(TFMP, "workers")
    assert "deleting" not in site.captf.run("top").text

    assert site.delete("cluster prod --yes --wait=false").code == 0
    site.step(90)
    assert "team-a/prod  deleting for 1m30s, 1 machine and 1 pool left:" in site.captf.run("top").text
    site.step(30)
    assert "deleting for 2m, only its own infrastructure left:" in site.captf.run("top").text
    (deletion,) = site.captf.run("top", "-o", "json").json["deletingClusters"]
    assert (deletion["name"], deletion["machines"], deletion["pools"]) == ("prod", 0, 0)


def test_held_deletion_is_predicted_and_ends_with_the_output_of_why(site: Site) -> None:
    site.lose_state("web")
    assert "is missing although the object applied before" in site.effect("web")["hold"]

    result = site.delete("cluster prod --yes")

    assert result.code == 1
    assert site.captf.run("why", "tfm", "web").text in result.text
    assert "the deletion of TerraformMachine web waits for you" in result.text

    site.harness.annotate(TFM, "web", abandon_infrastructure=site.effect("web")["uid"])
    finished = document(site.delete("cluster prod --yes -o json"))["result"]
    assert [one["name"] for one in finished["destroyed"]] == ["prod"]
    assert [(one["name"], one["reason"]) for one in finished["mayRemain"]] == [("web", "Abandoned")]


@pytest.mark.parametrize(
    ("block", "cause"),
    [
        (
            lambda harness: harness.client.patch(CLUSTER, "prod", {"spec": {"paused": True}}, TEAM),
            "the deletion waits while Cluster prod has spec.paused: true",
        ),
        (
            lambda harness: harness.patch(
                TFM, "web", {"metadata": {"annotations": {"cluster.x-k8s.io/paused": ""}}}
            ),
            "the deletion of TerraformMachine web waits for you",
        ),
        (
            lambda harness: (
                harness.patch(TFM, "web", {"metadata": {"ownerReferences": None}}),
                harness.client.delete(MACHINE, "web", TEAM, propagation_policy="Background"),
            ),
            "the deletion waits until you delete TerraformMachine web with kubectl",
        ),
    ],
    ids=["paused-cluster", "paused-machine", "no-owner"],
)
def test_other_waits_for_a_person_are_predicted_and_end_the_command(
    site: Site, block: Callable[[Harness], object], cause: str
) -> None:
    block(site.harness)

    result = site.delete("cluster prod --yes")

    assert result.code == 1
    assert "The deletion will wait for you:" in result.text
    assert cause in result.text


def test_failed_destroy_is_followed_until_the_timeout(site: Site) -> None:
    site.failing.add("web")

    result = site.delete("cluster prod --yes --timeout 20s")

    assert result.code == 1
    assert "tfm/web failed: destroy: Error: boom" in result.text
    assert "timed out after 20 seconds" in result.text


def test_advice_for_a_failed_destroy_is_printed_once_while_the_deletion_is_followed(site: Site) -> None:
    site.failing.add("web")

    def correct_after_two_failures(seconds: float) -> None:
        site.step(max(seconds, 20))
        if len(site.harness.jobs("web", op="destroy")) > 2:
            site.failing.clear()

    result = site.delete("cluster prod --yes", correct_after_two_failures)

    assert result.code == 0, result.text
    assert result.text.count("captf retry terraformmachine web") == 1


def test_object_whose_finalizer_was_removed_does_not_count_as_destroyed(site: Site) -> None:
    def force(seconds: float) -> None:
        with suppress(NotFound):
            site.harness.patch(TFM, "web", {"metadata": {"finalizers": None}})
            site.harness.delete(TFM, "web")
        site.step(seconds)

    result = site.delete("cluster prod --yes", force)

    assert "TerraformMachine web: no event confirms its destroy" in result.text
    assert "1 resource destroyed, 0 retained, 1 may remain." in result.text


def test_result_names_a_note_from_before_a_move(site: Site) -> None:
    harness = site.harness
    before_move = Owner(TFM, TEAM, "web", "earlier-uid")
    disk = {"hcloud_volume.data": Description("data", "815")}
    write_notes(harness.client, before_move, "prod", disk, "", harness.clock.now())

    def delete_infrastructure(seconds: float) -> None:
        with suppress(NotFound):
            harness.delete(TFM, "web")
        site.step(seconds)

    result = site.delete("machine web --yes", delete_infrastructure)

    assert "1 resource destroyed, 0 retained, 1 may remain." in result.text
    assert "hcloud_volume.data" in result.text


def test_member_of_a_retained_pool_is_destroyed_alone_and_replaced(captf: CommandLine) -> None:
    site, pool = Site(captf), MemberPool(captf.harness)
    pool.create(deletionPolicy="Retain", variables={"data_disks_gib": [10]})
    first, second = sorted(pool.members())
    servers = resource("hcloud_server.member", {"name": first}, first)
    servers["instances"] += resource("hcloud_server.member", {"name": second}, second)["instances"]
    site.write_state(TFMP, "workers", servers, outputs=pool_outputs([first, second]))

    def remove_member(_seconds: float) -> None:
        pool.converge()
        pool.finish_drain(first)
        pool.converge()
        pool.remove_machine(first)

    result = site.delete(f"machine {first} --yes", remove_member)

    assert result.code == 0, result.text
    assert f"the disks of {first}" in result.text
    assert "will be replaced, because it belongs to MachinePool workers" in result.text
    assert f"Destroyed:\n  member {first} of TerraformMachinePool workers" in result.text
    assert second not in result.text
    assert "1 resource destroyed, 0 retained, 0 may remain." in result.text


# The docs


@pytest.mark.real_apiserver
def test_sample_of_the_readme_is_current(captf: CommandLine, harness: Harness) -> None:
    site = Site(captf)
    site.add(TFM, "web")
    site.add(TFM, "db", deletionPolicy="Retain")
    connect_workload_cluster(harness, captf.kubeconfig.read_text())
    service = harness.create(SERVICE, workload_objects()[0])
    status = {"status": {"loadBalancer": {"ingress": [{"ip": "203.0.113.7"}]}}}
    harness.client.patch(SERVICE, name_of(service), status, "default", subresource="status")

    words = "cluster prod --dry-run"
    output = f"$ captf delete {words} -n {TEAM}\n{site.delete(words).text}"
    assert_sample(REPOSITORY / "README.md", "delete", output)


def test_sample_of_the_page_on_deletion_is_current(site: Site) -> None:
    site.add(TFM, "db", variables={"data_disks_gib": [100]})
    reference = {"apiVersion": MACHINE.api_version, "kind": "MachineSet", "name": "storage", "uid": "1"}
    metadata = {"ownerReferences": [reference], "finalizers": ["machine.cluster.x-k8s.io"]}
    site.harness.client.patch(MACHINE, "db", {"metadata": metadata}, TEAM)
    drained = {
        "type": "Deleting",
        "status": "True",
        "reason": "WaitingForInfrastructureDeletion",
        "message": "Waiting for TerraformMachine to be deleted",
    }

    def delete_machine(seconds: float) -> None:
        client = site.harness.client
        if site.harness.find(TFM, "db"):
            # This server has no MachineSets, and a missing owner would hold the deletion.
            client.patch(MACHINE, "db", {"metadata": {"ownerReferences": None}}, TEAM)
            client.patch(MACHINE, "db", {"status": {"conditions": [drained]}}, TEAM, subresource="status")
            site.harness.delete(TFM, "db")
        site.step(10 * seconds)
        if not site.harness.find(TFM, "db"):
            client.patch(MACHINE, "db", {"metadata": {"finalizers": None}}, TEAM)

    words = "machine db --yes"
    result = site.delete(words, delete_machine)
    assert result.code == 0, result.text
    output = f"$ captf delete {words} -n {TEAM}\n{result.text}"
    assert_sample(REPOSITORY / "docs" / "deletion.md", "delete", output)

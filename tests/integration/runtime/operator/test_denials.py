"""An operator lacks permissions in one of its namespaces, or in another cluster."""

import json
import shlex
import threading

import pytest
from tests.support.notes import NOTE, NoteStatus, StartOperator, create_note, wait_for_ready

from captf_runtime import Client, Operator
from captf_runtime.client import Forbidden
from captf_runtime.objects import CONFIG_MAP, EVENTS_V1, NAMESPACE, ROLE_BINDING, SECRET
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.clock import VirtualClock
from captf_runtime.testing.fake import FakeApiServer
from captf_runtime.testing.faults import Match, error, forbidden, internal_error
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False, rbac=True)

USER = "system:serviceaccount:notes-system:notes"


@pytest.mark.parametrize("needs_role", [False, True])
def test_event_has_the_remedy_if_the_role_is_deleted_before_the_finalizer_is_removed(
    needs_role: bool, api_server: ApiServer, client: Client, start_operator: StartOperator
) -> None:
    operator, is_denied = Operator("notes", watch_namespaces=["team-a", "team-b"]), threading.Event()
    operator.reconcile(NOTE, writes=[SECRET])(lambda note, run: None)

    @operator.finalize(NOTE, "example.com/notes")
    def remove(note, run):
        is_denied.wait(60)
        if needs_role:
            run.client.list(SECRET, note.namespace)

    start_operator(operator)
    create_note(client, "a", namespace="team-a")
    wait_for_ready(client, "a", namespace="team-a")
    NOTE.delete(client, "a", "team-a")
    client.delete(ROLE_BINDING, "notes-operator", "team-a", propagation_policy="Background")
    with Client.from_config(kubeconfig=api_server.kubeconfig(user=USER)) as own:

        def has_lost_role() -> bool:
            try:
                own.list(NOTE, "team-a")
            except Forbidden:
                return True
            return False

        eventually(has_lost_role)
    is_denied.set()
    note = eventually(
        lambda: [each["note"] for each in client.list(EVENTS_V1, "notes-system") if each["type"] == "Warning"]
    )[0]
    assert "Note team-a/a" in note
    create_note(client, "b", namespace="team-b")
    wait_for_ready(client, "b", namespace="team-b")
    if needs_role:
        assert "The cleanup has not finished" in note
        assert "kubectl" not in note
        return
    *command, patch = shlex.split(note.partition("Remove the finalizer: ")[2])
    assert command == ["kubectl", "patch", "notes.example.com", "a", "-n", "team-a", "--type=json", "-p"]
    client.patch(NOTE, "a", json.loads(patch), "team-a", patch_type="json")
    assert not NOTE.list(client, "team-a")


def test_forbidden_namespace_does_not_stop_the_others_and_is_served_once_it_is_permitted(
    api_server: ApiServer, client: Client, start_operator: StartOperator
) -> None:
    operator = Operator("notes", watch_namespaces=["denied", "partly", "served"])
    operator.reconcile(NOTE, reads=[CONFIG_MAP])(
        lambda note, run: NoteStatus(ticks=len(run.list(CONFIG_MAP, note.namespace)))
    )
    faults = [
        api_server.faults.add(Match(verb="list,watch", user=USER, **scope), forbidden())
        for scope in ({"namespace": "denied"}, {"namespace": "partly", "resource": "configmaps"})
    ]
    start_operator(operator)
    for namespace in operator.watch_namespaces:
        create_note(client, "a", namespace=namespace)
    wait_for_ready(client, "a", namespace="served")
    wait_for_ready(client, "a", "no permission to list configmaps in namespace partly", "partly")
    for fault in faults:
        fault.remove()
    for namespace in operator.watch_namespaces:
        wait_for_ready(client, "a", namespace=namespace)


def test_list_of_all_namespaces_fails_until_the_forbidden_one_is_listed(
    api_server: ApiServer, client: Client, start_operator: StartOperator
) -> None:
    operator, counts = Operator("notes", watch_namespaces=["denied", "served"]), []
    operator.reconcile(NOTE)(lambda note, run: counts.append(len(run.list(NOTE))))
    fault = api_server.faults.add(Match(verb="list,watch", user=USER, namespace="denied"), forbidden())
    start_operator(operator)
    for namespace in operator.watch_namespaces:
        create_note(client, "a", namespace=namespace)
    wait_for_ready(client, "a", "no permission to list notes.example.com in namespace denied", "served")
    fault.remove()
    wait_for_ready(client, "a", namespace="served")
    assert {*counts} == {2}


def test_list_of_all_namespaces_omits_one_that_is_known_not_to_exist(
    api_server: ApiServer, client: Client, start_operator: StartOperator
) -> None:
    rule = {"apiGroups": [""], "resources": ["namespaces"], "verbs": ["get"]}
    operator = Operator("notes", watch_namespaces=["missing", "served"], cluster_rbac_rules=[rule])
    operator.reconcile(NOTE)(lambda note, run: NoteStatus(ticks=len(run.list(NOTE))))
    api_server.faults.add(Match(verb="list,watch", user=USER, namespace="missing"), forbidden())
    start_operator(operator, clock=VirtualClock())  # The handler must not wait for the end of its backoff.
    create_note(client, "a", namespace="served")
    wait_for_ready(client, "a", "in namespace missing", "served")
    client.delete(NAMESPACE, "missing", propagation_policy="Background")
    if namespaces := client.list(NAMESPACE, field_selector="metadata.name=missing").items:
        client.update(NAMESPACE, namespaces[0] | {"spec": {"finalizers": []}}, subresource="finalize")
    wait_for_ready(client, "a", namespace="served")


def test_outage_during_the_check_of_a_namespace_is_not_reported_as_a_denial(
    api_server: ApiServer, client: Client, start_operator: StartOperator
) -> None:
    rule = {"apiGroups": [""], "resources": ["namespaces"], "verbs": ["get"]}
    operator = Operator("notes", watch_namespaces=["later", "served"], cluster_rbac_rules=[rule])
    operator.reconcile(NOTE)(lambda note, run: NoteStatus(ticks=len(run.list(NOTE))))
    check = Match(verb="get", user=USER, resource="namespaces", name="later")
    api_server.faults.add(Match(verb="list,watch", user=USER, namespace="later"), forbidden())
    outage = api_server.faults.add(check, error(503, "ServiceUnavailable", "the server is restarting"))
    api_server.faults.add(check, error(404, "NotFound"))
    start_operator(operator)
    create_note(client, "a", namespace="served")
    for text in ("cannot check whether namespace later exists", "the server is restarting"):
        wait_for_ready(client, "a", text, "served")
    outage.remove()
    wait_for_ready(client, "a", namespace="served")


def test_restored_namespace_no_longer_counts_as_empty_before_its_first_list(
    api_server: ApiServer, client: Client, start_operator: StartOperator
) -> None:
    rule = {"apiGroups": [""], "resources": ["namespaces"], "verbs": ["get"]}
    operator = Operator("notes", watch_namespaces=["restored", "served"], cluster_rbac_rules=[rule])
    operator.reconcile(NOTE, reads=[SECRET])(lambda note, run: NoteStatus(f"{len(run.list(SECRET))} Secrets"))
    secrets = Match(verb="list,watch", user=USER, namespace="restored", resource="secrets")
    absence = api_server.faults.add(
        Match(verb="get", resource="namespaces", name="restored"), error(404, "NotFound")
    )
    denial = api_server.faults.add(secrets, forbidden())
    start_operator(operator)
    # The informer gets no list and no further denial.
    backoff = api_server.faults.add(secrets, internal_error())
    denial.remove()
    create_note(client, "a", namespace="served")
    wait_for_ready(client, "a", namespace="served")
    absence.remove()
    client.create(SECRET, {"metadata": {"name": "password"}}, "restored")
    create_note(client, "b", namespace="served")
    wait_for_ready(client, "b", "no permission to list secrets in namespace restored", "served")
    backoff.remove()
    for name in "ab":
        eventually(lambda name=name: NOTE.get(client, name, "served").status.text == "1 Secrets")


def test_denial_by_another_cluster_names_its_server_and_gives_no_advice_about_the_own_role(
    client: Client, start_operator: StartOperator
) -> None:
    operator, denial = Operator("notes"), 'User "sync" cannot create resource "secrets" in API group ""'
    with (
        FakeApiServer(controllers=False) as second,
        Client.from_config(kubeconfig=second.kubeconfig()) as remote,
    ):
        second.faults.add(Match(resource="secrets"), forbidden(denial))
        operator.reconcile(NOTE)(
            lambda note, run: remote.create(SECRET, {"metadata": {"name": "a"}}, "default")
        )
        start_operator(operator)
        create_note(client, "a")
        assert wait_for_ready(client, "a", f"API server {remote.host}: POST ").endswith(denial)

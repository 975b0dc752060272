"""An operator that keeps the role of version 0.2.0, on an API server that checks permissions for owner references."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.support.notes import NOTE, Note, NoteSpec, NoteStatus, create_note

from captf_runtime import Client, Operator, Run
from captf_runtime.objects import CONFIG_MAP, annotations_of, controller_of
from captf_runtime.testing.real_control_plane import RealControlPlane, TokenUser
from captf_runtime.testing.waiting import eventually

RULES_OF_0_2_0 = [
    {"apiGroups": [group], "resources": [resource], "verbs": verbs.split()}
    for group, resource, verbs in (
        ("example.com", "notes", "list watch"),
        ("example.com", "notes/status", "patch"),
        ("", "configmaps", "create delete get list patch watch"),
        ("events.k8s.io", "events", "create patch"),
    )
]


@pytest.mark.real_apiserver
def test_children_and_status_are_written_with_the_role_of_0_2_0() -> None:
    operator, user, stop = Operator("notes"), TokenUser("operator", "test-token"), threading.Event()

    @operator.reconcile(NOTE, owns=[CONFIG_MAP])
    def publish(note: Note, run: Run) -> NoteStatus:
        run.apply(CONFIG_MAP, note.name, {"data": {"text": note.spec.text}})
        if not annotations_of(note.object):
            # The status write then conflicts, and the operator reads the object without the verb get.
            admin.patch(NOTE, note.name, {"metadata": {"annotations": {"a": "b"}}}, "default")
        return NoteStatus(note.spec.text)

    plugin = "--enable-admission-plugins=OwnerReferencesPermissionEnforcement"
    with (
        RealControlPlane(controllers=False, users=[user], arguments=[plugin]) as plane,
        Client.from_config(kubeconfig=plane.kubeconfig) as admin,
        ThreadPoolExecutor(1) as thread,
    ):
        for obj in operator.manifests():
            if obj["kind"] == "ClusterRole":
                obj["rules"] = RULES_OF_0_2_0
            if "subjects" in obj:
                obj["subjects"] = [{"kind": "User", "name": user.name}]
            admin.create(admin.kind(obj["apiVersion"], obj["kind"]), obj)
        note = eventually(lambda: create_note(admin, "a", "first"))
        kubeconfig = plane.directory / "operator"
        kubeconfig.write_text(
            json.dumps(json.loads(plane.kubeconfig.read_text()) | {"current-context": user.name})
        )
        with Client.from_config(kubeconfig=kubeconfig) as client:
            manager = operator.manager(client)
            running = thread.submit(manager.run, stop)
            try:
                for text in ("first", "second"):
                    NOTE.patch(admin, note, spec=NoteSpec(text))
                    eventually(lambda text=text: NOTE.get(admin, "a", "default").status.text == text)
                    assert admin.get(CONFIG_MAP, "a", "default")["data"] == {"text": text}
            finally:
                stop.set()
            assert running.result() == 0
        assert not controller_of(admin.get(CONFIG_MAP, "a", "default")).block_owner_deletion
        errors = {"controller": NOTE.resource}
        assert (
            manager.metrics.registry.get_sample_value("controller_runtime_reconcile_errors_total", errors)
            == 0
        )

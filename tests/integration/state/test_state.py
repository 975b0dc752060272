"""Tests of state reading, adoption, ownership, backups, restores and locks against an API server."""

from __future__ import annotations

import base64
import dataclasses
import itertools
import json
import random
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from typing import Any

import pytest
from tests.support.captf_api import captf_api
from tests.support.state_secrets import chunks_of, document, payload, secret, state_secrets

from captf_controllers.api import names
from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.api.owner import Owner
from captf_controllers.deletion.kept import state_chunks
from captf_controllers.ledger.status_copies import restore_has_run
from captf_controllers.state.adoption import Writer, adopt, hash_to_record
from captf_controllers.state.backups import (
    BackupOutcome,
    BackupSet,
    group_backups,
    list_backups,
    sets_to_prune,
    status_backups,
    take_backup,
    verify_backup,
)
from captf_controllers.state.lock import LockKind, lock_unchanged, lock_version, parse_lock_info, read_lock
from captf_controllers.state.ownership import misowned, repair_owners
from captf_controllers.state.parsing import StateProblem, metadata_of
from captf_controllers.state.protection import discard
from captf_controllers.state.reader import StateCache, read_state
from captf_controllers.state.restore import RestoreFacts, evaluate_restore, requested_serial
from captf_runtime.client import ApiError, Client
from captf_runtime.client.observe import SilentObserver
from captf_runtime.objects import (
    LEASE,
    NAMESPACE,
    POD,
    SECRET,
    SERVICE_ACCOUNT,
    Object,
    annotations_of,
    labels_of,
    name_of,
    owner_references,
    resource_version_of,
)
from captf_runtime.testing.fake import FakeApiServer

pytestmark = pytest.mark.real_apiserver

NOW = datetime(2026, 9, 25, 12, 0, 0, tzinfo=UTC)
_numbers = itertools.count()


class Requests(SilentObserver):
    """Counts the requests that the client sent."""

    def __init__(self) -> None:
        self.count = 0

    def request(self, **_: object) -> None:
        self.count += 1


@pytest.fixture(scope="module")
def requests() -> Requests:
    return Requests()


@pytest.fixture(scope="module")
def client(requests: Requests) -> Iterator[Client]:
    with captf_api(observer=requests) as made:
        yield made


@pytest.fixture
def namespace(client: Client) -> str:
    name = f"state-{next(_numbers)}"
    client.create(NAMESPACE, {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
    return name


@pytest.fixture
def owner(client: Client, namespace: str) -> Owner:
    machine = {"metadata": {"name": "m1"}, "spec": {"source": {"image": "registry.example.com/m:v1"}}}
    return Owner.of(client.create(TERRAFORM_MACHINE, machine, namespace))


def store(
    client: Client, owner: Owner, *pieces: bytes, annotations: dict[str, str] | None = None
) -> list[Object]:
    made = state_secrets(pieces, suffix=owner.suffix, namespace=owner.namespace, annotations=annotations)
    return [client.create(SECRET, item, owner.namespace) for item in made]


def replace_payload(client: Client, owner: Owner, data: bytes, name: str = "") -> None:
    patch = {"data": {"tfstate": base64.b64encode(data).decode()}}
    client.patch(SECRET, name or names.state_secret(owner.suffix), patch, owner.namespace)


def secret_named(client: Client, owner: Owner, name: str) -> Object:
    return client.get(SECRET, name, owner.namespace)


# Reading -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("room", "asked_again"), [(2**20, 2), (2**17, 1)])
def test_parsed_state_is_cached_until_it_changes_or_is_evicted(
    requests: Requests, client: Client, owner: Owner, room: int, asked_again: int
) -> None:
    cache = StateCache(room)

    def read() -> tuple[object, int]:
        before = requests.count
        reading = read_state(client, owner.namespace, owner.suffix, cache)
        return reading.state.serial if reading.state else reading.problem, requests.count - before

    assert read() == (None, 1)
    store(client, owner, payload(document(serial=1, outputs={"a": "x" * 2**17})))
    assert read() == read() == (1, 1)
    replace_payload(client, owner, payload(document(serial=2)))
    assert read() == (2, asked_again)
    replace_payload(client, owner, b"damaged")
    assert read() == (StateProblem.CORRUPT, 2)
    discard(client, owner.namespace, names.state_secret(owner.suffix))
    assert read()[0] is None


def test_caller_cannot_modify_the_cached_state(client: Client, owner: Owner) -> None:
    cache = StateCache()
    store(client, owner, payload(document()))
    for _ in range(2):
        state = read_state(client, owner.namespace, owner.suffix, cache).state
        assert "stolen" not in labels_of(state.secrets[0])
        state.secrets[0]["metadata"]["labels"]["stolen"] = "yes"


def test_chunks_are_read_and_foreign_secrets_are_ignored(client: Client, owner: Owner) -> None:
    data = payload(document(outputs={"x": random.Random(1).randbytes(9000).hex()}))
    store(client, owner, *chunks_of(data, 700))
    other = names.state_suffix(owner.namespace, owner.kind, "other")
    for item in state_secrets([payload(document(serial=99))], suffix=other, namespace=owner.namespace):
        client.create(SECRET, item, owner.namespace)
    state = read_state(client, owner.namespace, owner.suffix).state
    assert state.serial == 1
    assert len(state.secrets) > 10


def test_state_with_too_many_secrets_is_unreadable(requests: Requests, client: Client, owner: Owner) -> None:
    base = names.state_secret(owner.suffix)
    for index in range(33):
        item = secret(f"{base}-part-x{index}", b"x", suffix=owner.suffix, namespace=owner.namespace)
        client.create(SECRET, item, owner.namespace)
    before = requests.count
    reading = read_state(client, owner.namespace, owner.suffix)
    assert reading.problem is StateProblem.CORRUPT
    assert "33" in reading.message
    assert requests.count - before == 1


def test_api_error_is_raised_instead_of_reporting_an_unreadable_state(client: Client, owner: Owner) -> None:
    cache = StateCache()
    store(client, owner, payload(document()))
    assert read_state(client, owner.namespace, owner.suffix, cache).readable
    with FakeApiServer(controllers=False) as gone:
        lost = Client.from_config(kubeconfig=str(gone.kubeconfig()))
        lost.close()
        with pytest.raises(ApiError):
            read_state(lost, owner.namespace, owner.suffix, cache)


# Adoption ------------------------------------------------------------------------------------------


def wrote(op: str, inputs_hash: str | None, ended: int = 1, created: int = -1) -> Writer:
    return Writer(
        (NOW + timedelta(minutes=ended), NOW + timedelta(minutes=created)), op == "apply", inputs_hash
    )


@pytest.mark.parametrize(
    ("writers", "recorded"),
    [
        ([], "present"),
        ([wrote("apply", None)], "present"),
        ([wrote("apply", "")], "present"),
        ([wrote("restore", "")], ""),
        ([wrote("apply", "a"), wrote("restore", "r")], "a"),
        ([wrote("apply", "a", ended=0), wrote("restore", "r")], "r"),
        ([wrote("apply", "a"), wrote("restore", "r", created=0)], "r"),
    ],
)
def test_state_gets_the_inputs_hash_of_the_newest_job(writers: list[Writer], recorded: str) -> None:
    assert hash_to_record(writers, "present") == recorded


def test_adoption_owns_every_chunk_and_records_the_hash_on_the_base(client: Client, owner: Owner) -> None:
    store(client, owner, payload(document()), b"stale")
    base = names.state_secret(owner.suffix)
    adopt(client, owner, state_chunks(client, owner), "h2:a")
    first, second = (secret_named(client, owner, name) for name in (base, f"{base}-part-1"))
    assert annotations_of(first)["captf.io/inputs-hash"] == "h2:a"
    assert "captf.io/inputs-hash" not in annotations_of(second)
    for item in (first, second):
        assert owner_references(item) == [owner.reference()]
        assert item["metadata"]["ownerReferences"][0].keys() == {"apiVersion", "kind", "name", "uid"}
    assert labels_of(first)["tfstate"] == "true"
    adopt(client, owner, [first, second], "")  # after the restore of a backup without a hash
    assert "captf.io/inputs-hash" not in annotations_of(secret_named(client, owner, base))


def test_adoption_replaces_an_earlier_uid_and_keeps_other_owners(client: Client, owner: Owner) -> None:
    (made,) = store(client, owner, payload(document()))
    other = {"apiVersion": "v1", "kind": "ConfigMap", "name": "x", "uid": "u-other", "controller": True}
    stale = {**owner.reference().to_dict(), "uid": "u-earlier", "blockOwnerDeletion": True}
    client.patch(SECRET, name_of(made), {"metadata": {"ownerReferences": [other, stale]}}, owner.namespace)
    adopt(client, owner, state_chunks(client, owner), "h2:a")
    references = secret_named(client, owner, name_of(made))["metadata"]["ownerReferences"]
    assert references == [other, owner.reference().to_dict()]


# Ownership -----------------------------------------------------------------------------------------


def plain_secret(client: Client, owner: Owner, name: str, references: list[Object] | None = None) -> Object:
    made: Object = {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": name, "namespace": owner.namespace, "ownerReferences": references or []},
    }
    return client.create(SECRET, made, owner.namespace)


def backed_up(client: Client, owner: Owner, now: datetime = NOW, **more: Any) -> BackupOutcome:
    asked: dict[str, Any] = {"keep": 5, "cluster_name": "prod", "source_job": "", "pending_restore": None}
    return take_backup(client, owner, now=now, **{**asked, **more})


def test_owner_references_are_repaired(client: Client, owner: Owner) -> None:
    states = store(client, owner, payload(document()), b"stale")
    assert backed_up(client, owner).taken is not None
    right = owner.reference().to_dict()
    earlier = {**right, "uid": "u-earlier"}
    durable = plain_secret(client, owner, names.durable_inputs_secret(owner.kind, owner.name), [earlier])
    applied = plain_secret(client, owner, names.applied_inputs_secret(owner.kind, owner.name), [right])
    key = plain_secret(client, owner, names.plan_key_secret(owner.kind, owner.name))
    backup = names.state_backup(owner.suffix, 1)
    client.patch(SECRET, backup, {"metadata": {"ownerReferences": [earlier]}}, owner.namespace)
    repaired = repair_owners(client, owner, states=states, inputs=[durable, applied])
    assert repaired == "2 state Secrets, 1 backup Secret, 1 inputs Secret, 1 plan Secret"
    for item in (*states, durable, applied, key):
        assert not misowned(secret_named(client, owner, name_of(item)), owner)
    assert not misowned(secret_named(client, owner, backup), owner)


def test_owner_repair_lists_no_backups_when_nothing_is_wrong(
    requests: Requests, client: Client, owner: Owner
) -> None:
    (made,) = store(client, owner, payload(document()))
    adopt(client, owner, state_chunks(client, owner), "h2:a")
    states = [secret_named(client, owner, name_of(made))]
    before = requests.count
    assert repair_owners(client, owner, states=states) == ""
    assert requests.count == before


def test_failed_owner_repair_does_not_raise(client: Client, owner: Owner) -> None:
    (made,) = store(client, owner, payload(document()))
    client.patch(SECRET, name_of(made), {"metadata": {"annotations": {"x": "y"}}}, owner.namespace)
    assert repair_owners(client, owner, states=[made]) == ""


def test_retained_secrets_are_never_owned(client: Client, owner: Owner) -> None:
    made = state_secrets(
        [payload(document())],
        suffix=owner.suffix,
        namespace=owner.namespace,
        labels={"captf.io/retained-from-uid": "u-earlier"},
    )[0]
    created = client.create(SECRET, made, owner.namespace)
    assert repair_owners(client, owner, states=[created]) == ""
    assert owner_references(secret_named(client, owner, name_of(created))) == []


# Backups -------------------------------------------------------------------------------------------


def backup_secrets(client: Client, owner: Owner) -> dict[str, Object]:
    listed = client.list(SECRET, owner.namespace, label_selector=names.backup_selector(owner.suffix))
    return {name_of(item): item for item in listed}


def test_a_backup_is_a_verbatim_copy_that_the_backend_does_not_see(client: Client, owner: Owner) -> None:
    data = payload(document(serial=7, resources=3, outputs={"x": random.Random(1).randbytes(800).hex()}))
    pieces = chunks_of(data, 500)
    states = store(client, owner, *pieces, annotations={"captf.io/inputs-hash": "h2:a"})
    outcome = backed_up(client, owner, source_job="captf-m-m1-apply-a1-abc123")
    taken = outcome.taken
    base = f"captf-state-backup-{owner.suffix}-7"
    assert taken.name == base
    assert taken.chunks == (base, *(f"{base}-part-{i}" for i in range(1, len(pieces))))
    found = backup_secrets(client, owner)
    digest = sha256(data).hexdigest()
    for index, state in enumerate(states):
        copy = found[taken.chunks[index]]
        assert copy["data"] == state["data"]
        assert copy["type"] == "Opaque"
        assert owner_references(copy) == [owner.reference()]
        assert labels_of(copy) == {
            **names.state_labels(owner.kind, owner.name, "prod"),
            "captf.io/state-backup": "true",
            "captf.io/state-backup-suffix": owner.suffix,
        }
        expected = {
            "captf.io/state-backup-serial": "7",
            "captf.io/state-backup-lineage": "6e1f0c5a",
            "captf.io/state-backup-taken-at": "2026-09-25T12:00:00Z",
            "captf.io/state-backup-digest": digest,
            "captf.io/state-backup-resources": "3",
            "captf.io/state-backup-set": base,
            "captf.io/state-backup-chunk": str(index),
            "captf.io/state-backup-chunks": str(len(pieces)),
            "captf.io/state-backup-source-job": "captf-m-m1-apply-a1-abc123",
        }
        if index == 0:
            expected["captf.io/inputs-hash"] = "h2:a"
        assert annotations_of(copy) == expected
    assert [(item.serial, item.taken_at, item.bytes) for item in outcome.backups] == [(7, NOW, len(data))]
    assert not outcome.retry
    (listed,) = list_backups(client, owner.namespace, owner.suffix)
    assert listed.complete
    assert (listed.digest, listed.resources, listed.inputs_hash) == (digest, 3, "h2:a")
    state = read_state(client, owner.namespace, owner.suffix).state
    assert len(state.secrets) == len(pieces)


def test_other_content_of_the_same_serial_gets_a_name_with_its_digest(client: Client, owner: Owner) -> None:
    store(client, owner, payload(document(serial=1)))
    backed_up(client, owner)
    again = backed_up(client, owner, NOW + timedelta(minutes=1))
    assert (again.taken, bool(again.skipped), len(again.backups)) == (None, False, 1), "the same, only once"
    other = payload(document(serial=1, resources=9))
    replace_payload(client, owner, other)
    taken = backed_up(client, owner, NOW + timedelta(minutes=1)).taken
    assert taken.name == f"captf-state-backup-{owner.suffix}-1-{sha256(other).hexdigest()[:8]}"
    sets = list_backups(client, owner.namespace, owner.suffix)
    assert [item.name for item in sets] == [taken.name, names.state_backup(owner.suffix, 1)]


def test_foreign_secrets_of_a_backups_names_are_left_alone(client: Client, owner: Owner) -> None:
    data = payload(document(serial=1))
    store(client, owner, data)
    plain = names.state_backup(owner.suffix, 1)
    plain_secret(client, owner, plain)
    second = backed_up(client, owner).taken.name
    assert second == f"{plain}-{sha256(data).hexdigest()[:8]}"
    assert "data" not in secret_named(client, owner, plain)
    discard(client, owner.namespace, second)
    plain_secret(client, owner, second)
    outcome = backed_up(client, owner)
    assert outcome.taken is None
    assert "is not a backup of this state" in outcome.skipped
    assert not outcome.retry


def test_interrupted_backup_is_completed(client: Client, owner: Owner) -> None:
    data = payload(document(serial=1, outputs={"x": random.Random(2).randbytes(900).hex()}))
    store(client, owner, *chunks_of(data, 400))
    first = backed_up(client, owner).taken
    discard(client, owner.namespace, first.chunks[-1])
    assert not list_backups(client, owner.namespace, owner.suffix)[0].complete
    again = backed_up(client, owner, NOW + timedelta(minutes=1)).taken
    assert again.name == first.name
    (listed,) = list_backups(client, owner.namespace, owner.suffix)
    assert listed.complete


@pytest.mark.parametrize(
    "data",
    [
        b"damaged",
        payload(b'{"encryption_version":"v0"}'),
        payload(document(version=5)),
        payload(document(serial=0)),
    ],
    ids=["corrupt", "encrypted", "version", "serial"],
)
def test_unreadable_state_is_not_backed_up(client: Client, owner: Owner, data: bytes) -> None:
    store(client, owner, data)
    outcome = backed_up(client, owner)
    assert outcome.skipped
    assert not outcome.retry
    assert outcome.taken is None
    assert backup_secrets(client, owner) == {}


def test_no_backup_is_taken_without_a_state_or_when_disabled(client: Client, owner: Owner) -> None:
    assert backed_up(client, owner) == BackupOutcome()
    store(client, owner, payload(document()))
    assert backed_up(client, owner, keep=0) == BackupOutcome()
    assert backed_up(client, owner, keep=-1) == BackupOutcome()
    assert backup_secrets(client, owner) == {}


def test_backup_is_retried_after_a_failed_request(client: Client, owner: Owner) -> None:
    store(client, owner, payload(document()))
    with FakeApiServer(controllers=False) as gone:
        lost = Client.from_config(kubeconfig=str(gone.kubeconfig()))
        lost.close()
        outcome = backed_up(lost, owner)
    assert outcome.retry
    assert outcome.skipped
    assert outcome.backups is None


def test_surplus_backups_are_pruned_except_the_one_to_restore(client: Client, owner: Owner) -> None:
    store(client, owner, payload(document(serial=1)))
    pruned = 0
    for serial in range(1, 6):
        replace_payload(client, owner, payload(document(serial=serial)))
        outcome = backed_up(client, owner, NOW + timedelta(minutes=serial), keep=2, pending_restore=1)
        pruned += outcome.pruned
    assert [item.serial for item in outcome.backups] == [5, 4, 1]
    assert pruned == 2
    assert sorted(backup_secrets(client, owner)) == [names.state_backup(owner.suffix, s) for s in (1, 4, 5)]


def made_set(name: str, minutes: int, *, serial: int = 1, complete: bool = True) -> BackupSet:
    (found,) = group_backups([chunk(name, 0, 1 if complete else 2, serial=str(serial))])
    return dataclasses.replace(found, taken_at=NOW + timedelta(minutes=minutes))


def test_pruning_keeps_the_newest_backups() -> None:
    sets = [
        made_set("in-flight", 9, complete=False),
        made_set("a", 8),
        made_set("broken", 7, complete=False),
        made_set("b", 6),
        made_set("c", 5),
        made_set("spared", 4, serial=42),
    ]
    assert [item.name for item in sets_to_prune(sets, 2, 42)] == ["broken", "c"]
    assert [item.name for item in sets_to_prune(sets, 2)] == ["broken", "c", "spared"]
    assert sets_to_prune(sets, 0) == ()
    assert sets_to_prune([], 5) == ()


def test_pruning_keeps_retained_backups() -> None:
    kept = {"metadata": {"name": "kept", "labels": {"captf.io/retained-from-uid": "of-an-earlier-one"}}}
    retained = [dataclasses.replace(made_set("kept", minutes), secrets=(kept,)) for minutes in (9, 1)]
    sets = [retained[0], made_set("a", 8), made_set("b", 7), retained[1]]
    assert [item.name for item in sets_to_prune(sets, 1)] == ["b"]


def test_sixteen_backups_are_listed() -> None:
    sets = [made_set(str(index), -index, serial=index + 1) for index in range(20)]
    listed = status_backups([made_set("x", 1, complete=False), *sets])
    assert [item.serial for item in listed] == list(range(1, 17))


def chunk(set_name: str, index: int, count: int, **notes: str) -> Object:
    made = secret(names.chunk_name(set_name, index), b"x")
    made["metadata"]["annotations"] = {
        "captf.io/state-backup-set": set_name,
        "captf.io/state-backup-serial": "3",
        "captf.io/state-backup-chunk": str(index),
        "captf.io/state-backup-chunks": str(count),
        **{f"captf.io/state-backup-{key}": value for key, value in notes.items()},
    }
    return made


@pytest.mark.parametrize(
    ("secrets", "complete"),
    [
        ([chunk("s", 0, 1)], True),
        ([chunk("s", 1, 2), chunk("s", 0, 2)], True),
        ([chunk("s", 0, 2)], False),
        ([chunk("s", 1, 2)], False),
        ([chunk("s", 0, 1, serial="0")], False),
        ([chunk("s", 0, 1, serial="x")], False),
        ([chunk("s", 0, 1, chunks="0")], False),
        ([chunk("s", 0, 1, chunks="33")], False),
        ([chunk("s", 0, 1, chunk="x")], False),
        ([chunk("s", 0, 1), chunk("stray", 0, 1, set="s")], False),
    ],
)
def test_a_set_is_complete_when_every_chunk_is_there_and_nothing_else(
    secrets: list[Object], complete: bool
) -> None:
    (found,) = group_backups(secrets)
    assert found.name == "s"
    assert found.complete is complete


def test_a_backup_made_by_hand_is_its_own_set() -> None:
    bare = secret("mine", b"x")
    bare["metadata"]["annotations"] = {}
    bare["metadata"]["creationTimestamp"] = "2026-01-02T03:04:05Z"
    (found,) = group_backups([bare])
    assert (found.name, found.complete) == ("mine", False)
    assert found.taken_at == datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)


# Restore -------------------------------------------------------------------------------------------


def request_restore(client: Client, owner: Owner, value: str) -> None:
    patch = {"metadata": {"annotations": {"captf.io/restore-state": value}}}
    client.patch(TERRAFORM_MACHINE, owner.name, patch, owner.namespace)


def test_restore_annotation_is_parsed_as_a_serial() -> None:
    assert set(map(requested_serial, ("7", " 7\n", "+7", "007"))) == {7}
    assert requested_serial(str(2**63 - 1)) == 2**63 - 1
    assert set(map(requested_serial, (str(2**63), "0", "-1", "7.0", "x", "", "٧"))) == {None}


def test_a_request_that_was_changed_or_consumed_starts_nothing(client: Client, owner: Owner) -> None:
    store(client, owner, payload(document(serial=7)))
    backed_up(client, owner)
    request_restore(client, owner, "9")
    assert evaluate_restore(client, owner, RestoreFacts("7"), restore_has_run).start is None
    request_restore(client, owner, "7")
    assert evaluate_restore(
        client, owner, RestoreFacts("7", last_restored_serial=7), restore_has_run
    ).consumed
    consumed = {"status": {"lastRestoredSerial": 7}}
    client.patch(TERRAFORM_MACHINE, owner.name, consumed, owner.namespace, subresource="status")
    lagging = evaluate_restore(client, owner, RestoreFacts("7", last_restored_serial=0), restore_has_run)
    assert (lagging.start, bool(lagging.not_found)) == (None, False)
    assert all(
        evaluate_restore(client, owner, RestoreFacts(absent), restore_has_run).forget for absent in (None, "")
    )


def test_a_requested_restore_starts(client: Client, owner: Owner) -> None:
    pieces = chunks_of(payload(document(serial=7, outputs={"x": random.Random(3).randbytes(500).hex()})), 300)
    store(client, owner, *pieces, annotations={"captf.io/inputs-hash": "h2:a"})
    backed_up(client, owner)
    request_restore(client, owner, " 7 ")
    found = evaluate_restore(client, owner, RestoreFacts(" 7 "), restore_has_run)
    assert found.start.serial == 7
    assert found.start.backup.name == names.state_backup(owner.suffix, 7)
    assert found.start.backup.inputs_hash == "h2:a"
    assert [item.serial for item in found.backups] == [7]


@pytest.mark.parametrize("value", ["8", "x", "0"])
def test_restore_of_a_missing_or_incomplete_backup_is_reported(
    client: Client, owner: Owner, value: str
) -> None:
    store(client, owner, payload(document(serial=7)))
    backed_up(client, owner)
    request_restore(client, owner, value)
    found = evaluate_restore(client, owner, RestoreFacts(value), restore_has_run)
    assert found.start is None
    assert f'"{value}"' in found.not_found
    assert "status.stateBackups" in found.not_found
    assert (found.backups is not None) is (value == "8")


@pytest.mark.parametrize(
    ("held", "retain", "looked_for"), [(False, False, False), (True, True, False), (True, False, True)]
)
def test_a_deleting_object_restores_only_while_held_and_not_retaining(
    client: Client, owner: Owner, held: bool, retain: bool, looked_for: bool
) -> None:
    found = evaluate_restore(
        client, owner, RestoreFacts("5", deleting=True, held=held, retain=retain), restore_has_run
    )
    assert bool(found.not_found) is looked_for


def test_a_backup_that_was_tampered_with_is_not_restored(client: Client, owner: Owner) -> None:
    store(client, owner, payload(document(serial=7)))
    taken = backed_up(client, owner).taken
    assert verify_backup(client, owner.namespace, taken)
    replace_payload(client, owner, payload(document(serial=7, resources=0)), taken.name)
    request_restore(client, owner, "7")
    assert not verify_backup(client, owner.namespace, taken)
    assert evaluate_restore(client, owner, RestoreFacts("7"), restore_has_run).not_found


# Locks ---------------------------------------------------------------------------------------------

OWN_POD = "captf-m-m1-apply-a1-abc123-x7k2p"


def lock(
    client: Client, owner: Owner, who: str | None, holder: str | None = "lock-id", **info: str
) -> Object:
    notes = {}
    if who is not None:
        notes["app.terraform.io/lock-info"] = json.dumps(
            {"ID": "lock-id", "Operation": "OperationTypeApply", "Who": who, "Created": "2026-01-01", **info}
        )
    metadata = {"name": names.state_lock_lease(owner.suffix), "annotations": notes}
    return client.create(LEASE, {"metadata": metadata, "spec": {"holderIdentity": holder}}, owner.namespace)


def test_state_without_a_lease_is_unlocked(client: Client, owner: Owner) -> None:
    assert read_lock(client, owner).kind is LockKind.FREE
    assert lock_version(client, owner.namespace, owner.suffix) == "none"


@pytest.mark.parametrize("holder", [None, ""])
def test_a_lease_without_a_holder_is_free(client: Client, owner: Owner, holder: str | None) -> None:
    made = lock(client, owner, f"root@{OWN_POD}", holder)
    assert read_lock(client, owner).kind is LockKind.FREE
    assert lock_version(client, owner.namespace, owner.suffix) == resource_version_of(made)


@pytest.mark.parametrize("end", ["Succeeded", "Failed"])
def test_a_pod_of_the_object_holds_the_lock(client: Client, owner: Owner, end: str) -> None:
    lock(client, owner, f"me@home@{OWN_POD}")
    assert read_lock(client, owner).kind == "stale"
    # A real API server requires the default ServiceAccount, and no controller creates it here.
    client.create(SERVICE_ACCOUNT, {"metadata": {"name": "default"}}, owner.namespace)
    spec = {"automountServiceAccountToken": False, "containers": [{"name": "c", "image": "x"}]}
    client.create(POD, {"metadata": {"name": OWN_POD}, "spec": spec}, owner.namespace)
    for phase, kind in (("Pending", "alive"), ("Running", "alive"), (end, "stale")):
        client.patch(POD, OWN_POD, {"status": {"phase": phase}}, owner.namespace, subresource="status")
        found = read_lock(client, owner)
        assert (found.kind, found.id) == (kind, "lock-id")


@pytest.mark.parametrize("who", ["jane@laptop", "jane", "", f"root@{OWN_POD}x", None])
def test_lock_of_any_other_holder_is_foreign(client: Client, owner: Owner, who: str | None) -> None:
    lock(client, owner, who)
    found = read_lock(client, owner)
    assert found.kind is LockKind.FOREIGN
    assert (who or "unknown") in found.message
    if who is not None:
        assert "OperationTypeApply" in found.message
        assert "2026-01-01" in found.message


def test_the_holder_identity_stands_in_for_a_missing_lock_id(client: Client, owner: Owner) -> None:
    lock(client, owner, "jane@laptop", "identity", ID="")
    assert read_lock(client, owner).id == "identity"


@pytest.mark.parametrize("odd", ["-state=other", "$(HOME)", "a b", "`id`", "x" * 129])
def test_invalid_lock_id_is_dropped(client: Client, owner: Owner, odd: str) -> None:
    lock(client, owner, f"root@{OWN_POD}", "identity", ID=odd)
    found = read_lock(client, owner)
    assert (found.kind, found.id, found.info.id) == (LockKind.FOREIGN, "", "")
    assert odd not in found.message
    assert "captf unlock terraformmachine m1" in found.message


@pytest.mark.parametrize("text", [None, "", "x", "[]", '{"ID":1}', "[" * 5000])
def test_lock_info_that_cannot_be_read_is_unknown(text: str | None) -> None:
    assert parse_lock_info(text).who == ""


def test_lock_info_is_shown_bounded_and_printable() -> None:
    info = parse_lock_info(json.dumps({"Who": "a\nb" * 500, "ID": "x"}))
    assert "\n" not in info.who
    assert len(info.who) <= 256


def test_an_unchanged_lock_is_evidence_only_when_it_was_recorded() -> None:
    assert lock_unchanged("none", "none")
    assert lock_unchanged("12", "12")
    assert not lock_unchanged("12", "13")
    assert not lock_unchanged("none", "12")
    assert not lock_unchanged("", "")


def test_metadata_keeps_no_data() -> None:
    assert metadata_of(secret("a", b"s3cret")).keys() == {"apiVersion", "kind", "metadata"}

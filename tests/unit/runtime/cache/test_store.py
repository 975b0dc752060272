from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor, wait
from itertools import product
from threading import Event

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule
from tests.support.examples import examples
from tests.support.library_fakes import DEADLINE
from tests.unit.runtime.cache.objects import stored

from captf_runtime.cache import Header, Store, StoredObject
from captf_runtime.cache.store import Change


def by_label(header: Header) -> list[str]:
    return [header.labels["l"]] if "l" in header.labels else []


def everything(header: Header) -> list[str]:
    return ["all", *header.labels.values()]


class StoreMachine(RuleBasedStateMachine):
    """Compares the store with a dictionary model under random watch events and relists."""

    def __init__(self) -> None:
        super().__init__()
        self.store = Store()
        self.store.add_index("label", by_label)
        self.store.add_index("label", by_label)  # Adding the same index again is allowed.
        self.store.add_index("all", everything)
        self.model: dict[tuple[str, str], StoredObject] = {}
        self.version = 0

    def make(self, namespace: str, name: str, label: str, new_uid: bool) -> StoredObject:
        self.version += 1
        old = self.model.get((namespace, name))
        uid = f"u{self.version}" if new_uid or old is None else old.header.uid
        labels = {"l": label} if label else {}
        return stored(name, self.version, uid=uid, namespace=namespace, **labels)

    @rule(
        namespace=st.sampled_from("xy"),
        name=st.sampled_from("abc"),
        label=st.sampled_from(["", "1", "2"]),
        new_uid=st.booleans(),
    )
    def put(self, namespace: str, name: str, label: str, new_uid: bool) -> None:
        obj = self.make(namespace, name, label, new_uid)
        change = self.store.put(obj, str(self.version))
        assert change == Change(self.model.get((namespace, name)), obj)
        self.model[(namespace, name)] = obj

    @rule(namespace=st.sampled_from("xy"), name=st.sampled_from("abc"))
    def put_an_old_state(self, namespace: str, name: str) -> None:
        old = self.model.get((namespace, name))
        if old is not None:
            assert self.store.put(old) is None
            assert self.store.put(stored(name, 0, uid=old.header.uid, namespace=namespace)) is None

    @rule(namespace=st.sampled_from("xy"), name=st.sampled_from("abc"))
    def remove(self, namespace: str, name: str) -> None:
        old = self.model.pop((namespace, name), None)
        self.version += 1
        last = stored(name, self.version, uid=old.header.uid if old else "", namespace=namespace)
        change = self.store.remove(last, str(self.version))
        assert change == (None if old is None else Change(old, None, last))

    @rule(namespace=st.sampled_from("xy"), name=st.sampled_from("abc"))
    def remove_an_earlier_object_of_the_name(self, namespace: str, name: str) -> None:
        if (namespace, name) in self.model:
            assert self.store.remove(stored(name, 0, uid="earlier", namespace=namespace)) is None

    @rule(data=st.data())
    def replace(self, data: st.DataObject) -> None:
        fresh: dict[tuple[str, str], StoredObject] = {}
        for key in [(namespace, name) for namespace in "xy" for name in "abc"]:
            choice = data.draw(st.sampled_from(["gone", "same", "changed", "recreated"]))
            if choice == "same" and key in self.model:
                old = self.model[key].header
                fresh[key] = stored(
                    old.name, old.resource_version, uid=old.uid, namespace=old.namespace, **old.labels
                )
            elif choice in ("changed", "recreated"):
                fresh[key] = self.make(*key, "1", choice == "recreated")
        changes = self.store.replace(fresh.values(), str(self.version))
        expected = {}
        for key in {*fresh, *self.model}:
            old_obj, new_obj = self.model.get(key), fresh.get(key)
            if old_obj and new_obj and old_obj.header.resource_version == new_obj.header.resource_version:
                continue
            expected[key] = (old_obj, new_obj)
        assert {tuple(change.key): (change.old, change.new) for change in changes} == expected
        self.model = {key: self.model[key] if key not in expected else fresh[key] for key in fresh}

    @invariant()
    def reads_agree(self) -> None:
        ordered = [self.model[key] for key in sorted(self.model)]
        assert self.store.select() == ordered
        assert len(self.store) == len(ordered)
        for namespace in "xyz":
            assert self.store.select(namespace) == [o for o in ordered if o.header.namespace == namespace]
        for name, function in (("label", by_label), ("all", everything)):
            values = {value for obj in ordered for value in function(obj.header)}
            assert self.store.index_values(name) == values  # No empty bucket remains.
            for value in values | {"none"}:
                found = self.store.select(index=(name, value))
                assert found == [obj for obj in ordered if value in function(obj.header)]


StoreMachine.TestCase.settings = settings(max_examples=examples(60), stateful_step_count=30, deadline=None)
TestStore = StoreMachine.TestCase


@pytest.mark.parametrize("error", [RuntimeError("index failed"), SystemExit(3)])
def test_failing_index_function_is_reported_and_leaves_the_object_unindexed(error: BaseException) -> None:
    failures: list[tuple[str, str]] = []
    outcomes = iter([True, False, True])

    def flaky(header: Header) -> list[str]:
        if not next(outcomes):
            raise error
        return ["v"]

    store = Store(on_index_failure=lambda name, header, error: failures.append((name, header.name)))
    store.add_index("flaky", flaky)
    store.put(stored("a", 1))
    assert store.index_values("flaky") == {"v"}
    store.put(stored("a", 2))
    assert store.index_values("flaky") == set()
    assert failures == [("flaky", "a")]
    store.put(stored("a", 3))
    store.remove(stored("a", 4))
    assert store.index_values("flaky") == set()


def test_readers_never_see_a_partly_updated_index() -> None:
    store, reads = Store(), []

    def with_a_reader(header: Header) -> list[str]:
        reads.append(pool.submit(store.select, index=("index", "v")))
        wait(reads, 0.05)  # Give the reader a chance to run. It must block until the update is complete.
        return ["v"]

    store.add_index("index", with_a_reader)
    with ThreadPoolExecutor(1) as pool:
        store.put(obj := stored("a"))
    assert reads[0].result() == [obj]


def test_label_index_gives_the_same_results_as_a_scan() -> None:
    plain, indexed = Store(), Store()
    indexed.index_label("few")
    indexed.index_label("many")
    objects = [stored(f"n{n}", namespace=f"t{n % 3}", few=str(n % 20), many=str(n % 2)) for n in range(60)]
    for left in (60, 30, 1):
        for store in (plain, indexed):
            store.replace(objects[:left], "")
        for read in product(("", "t0"), ("many=0", "few=0,many=0", "few!=1", "few in (0,1)")):
            assert indexed.labelled(*read) == plain.labelled(*read) != []


def test_non_decimal_versions_count_as_newer_when_they_differ() -> None:
    store = Store()
    store.put(stored("a", "x"))
    assert store.put(stored("a", "y")) is not None
    assert store.put(stored("a", "y")) is None


def test_label_lookup_during_an_update_finds_the_object(monkeypatch: pytest.MonkeyPatch) -> None:
    store, half_done, selecting = Store(), Event(), Event()

    def slowly(header: Header) -> list[str]:
        if header.resource_version == "3":
            half_done.set()
            selecting.wait(DEADLINE)
        return by_label(header)

    store.add_index("label l", slowly)
    store.replace([stored("a", "1", l="x"), stored("b", "2")], "2")
    select = store.select
    monkeypatch.setattr(store, "count", lambda namespace: 2)  # Avoid the lock, as if read before the update.
    monkeypatch.setattr(store, "select", lambda *args, **more: selecting.set() or select(*args, **more))
    with ThreadPoolExecutor(1) as pool:
        pool.submit(store.put, stored("a", "3", l="x"))
        assert half_done.wait(DEADLINE)
        assert len(store.labelled("", "l=x")) == 1

"""Run programs on the `captf_runtime` that is first on the path. It uses only names that version 0.2.0 has."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from multiprocessing.managers import BaseManager
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Any

import msgspec

import captf_runtime
from captf_runtime import Client
from captf_runtime.client import ApiError
from captf_runtime.operator import Operator, Run
from captf_runtime.resources import Resource
from hack.compat.differential.models import copy_with, model_class
from hack.compat.differential.programs import Outcome, Program, Step, generate
from hack.compat.differential.situation_worker import results_of
from hack.compat.differential.situations import Situation

_CONCURRENT_PROGRAMS = 8
_POLL_SECONDS = 0.05
_START_TIMEOUT = 60.0


def _kind(model: str) -> Any:
    server = model_class(model, "Server", id=(str, ""), state=(str, "creating"), ready=(bool, False))
    network = model_class(model, "Network", mtu=(int, 1500), addresses=(tuple[str, ...], ()))
    status = model_class(
        model,
        "Status",
        step=(int, 0),
        key=(int, 0),
        confirmed=(bool, False),
        phase=(str, "Pending"),
        progress=(int, 0),
        tags=(tuple[str, ...], ()),
        servers=(tuple[server, ...], ()),  # type: ignore[valid-type]
        sizes=(dict[str, int], {}),
        network=(network | None, None),
    )
    spec = model_class(model, "Spec", size=(int, 1))
    return Resource("example.com", "v1", model.title(), f"{model}s", spec=spec, status=status)


def _plain(value: Any) -> Any:
    """Return a status as JSON, with every field."""
    if isinstance(value, tuple):
        return [*map(_plain, value)]
    names = getattr(type(value), "__annotations__", None)
    return {name: _plain(getattr(value, name)) for name in names} if names else value


class Execution:
    """The handlers of one program. Each step starts after the result of the previous one is stored."""

    def __init__(self, program: Program, kind: Any, server: Any) -> None:
        self._program, self._kind, self._server = program, kind, server
        self._number = 0
        self._faults: list[str] = []
        self._daemon_steps: SimpleQueue[Step] = SimpleQueue()
        self._daemon_started = threading.Event()

    def outcome(self) -> Outcome:
        """Run the steps."""
        name, statuses = self._program.name, []
        self._server.create(self._kind.plural, name)
        obj = self._server.wait(name, 0, "")
        # A daemon that started after the first step would see that step's status, and its first write would clear it.
        if hasattr(Operator, "daemon") and not self._daemon_started.wait(_START_TIMEOUT):
            return []
        for number, step in enumerate(self._program.steps, 1) if obj else ():
            self._faults = [step.fault] if step.fault else []
            self._number = number
            if step.handler == "daemon":
                self._daemon_steps.put(step)
            elif step.handler == "reconcile":
                self._server.trigger(name, f"step {number}")
            obj = self._server.wait(name, number, "")
            # A later write shows that the operator has stopped repeating the failed one.
            if obj and step.fault:
                self._server.trigger(name, f"probe {number}")
                obj = self._server.wait(name, number, f"probe {number}")
            if obj is None:
                break
            statuses.append(_plain(self._kind.typed(obj).status))
        self._number = len(self._program.steps) + 1
        return statuses

    def reconcile(self, obj: Any, run: Any) -> Any:
        """The reconcile handler."""
        trigger = obj.object["metadata"].get("annotations", {}).get("trigger", "")
        if trigger.startswith("probe"):
            (getattr(run, "set_condition", None) or run.condition)("Probed", True, "Probed", trigger)
        return self._result("reconcile", obj, run) if trigger == f"step {self._number}" else None

    def timer(self, obj: Any, run: Any) -> Any:
        """The timer."""
        if not any(step.handler == "timer" for step in self._program.steps[max(self._number - 1, 0) :]):
            run.requeue_after(3600)
        return self._result("timer", obj, run)

    def daemon(self, obj: Any, run: Any) -> None:
        """The daemon, which knows only the status at its start and its own changes."""
        self._daemon_started.set()
        status = self._kind.status()
        for _ in (step for step in self._program.steps if step.handler == "daemon"):
            step = None
            while step is None:
                if run.context.stopping:
                    return
                with suppress(Empty):
                    step = self._daemon_steps.get(timeout=1)
            status = self._changed(status, step, self._number)
            self._inject_fault()
            try:
                run.update_status(status)
            except ApiError:
                run.update_status(status)

    def _result(self, handler: str, obj: Any, run: Any) -> Any:
        number, status = self._number, obj.status
        if status.step >= number or number > len(self._program.steps):
            return None
        if (step := self._program.steps[number - 1]).handler != handler:
            return None
        self._inject_fault()
        if step.first == "update" and status.key != number:
            status = copy_with(status, key=number)
            run.update_status(status)
        # A handler may order something as soon as it has passed or seen its key, so the key must be stored by then.
        confirmed = step.first == "update" and self._server.read(obj.name)["status"].get("key") == number
        if step.first == "patch":
            patch = {"status": {"progress": 50, "tags": ["working"]}}
            run.client.patch(self._kind, obj.name, patch, obj.namespace, subresource="status")
        return copy_with(self._changed(status, step, number), confirmed=confirmed)

    def _changed(self, status: Any, step: Step, number: int) -> Any:
        values = {"servers": [{"id": f"new-{number}"}]} if step.style == "append" else step.values
        new = self._kind.typed({"metadata": {}, "spec": {}, "status": values | {"step": number}}).status
        if step.style == "append":
            return copy_with(status, step=number, servers=status.servers + new.servers)
        return (
            new
            if step.style == "new"
            else copy_with(status, **{key: getattr(new, key) for key in [*values, "step"]})
        )

    def _inject_fault(self) -> None:
        if self._faults:
            self._server.break_next_write(self._program.name, self._faults.pop())


def _is_supported(program: Program) -> bool:
    needs_run = any(step.handler != "reconcile" or step.first == "update" for step in program.steps)
    return hasattr(Run, "update_status") or not (needs_run or program.model == "pydantic")


def outcomes_of(server: Any, seeds: range) -> dict[str, Outcome]:
    """Return the outcome of each program that the library can run."""
    programs = [*filter(_is_supported, map(generate, seeds))]
    kinds = {model: _kind(model) for model in {program.model for program in programs}}
    executions = {each.name: Execution(each, kinds[each.model], server) for each in programs}
    operator = Operator("programs")
    for kind in kinds.values():
        operator.reconcile(kind, writes=[kind])(lambda obj, run: executions[obj.name].reconcile(obj, run))
        if hasattr(operator, "daemon"):
            operator.timer(kind, interval=_POLL_SECONDS)(
                lambda obj, run: executions[obj.name].timer(obj, run)
            )
            operator.daemon(kind)(lambda obj, run: executions[obj.name].daemon(obj, run))
    stop = threading.Event()
    kubeconfig = server.install([kind.crd() for kind in kinds.values()])
    with (
        Client.from_config(kubeconfig=kubeconfig) as client,
        ThreadPoolExecutor(_CONCURRENT_PROGRAMS + 1) as pool,
    ):
        pool.submit(operator.manager(client, leader_election=None).run, stop)
        try:
            outcomes = dict(zip(executions, pool.map(Execution.outcome, executions.values()), strict=True))
        finally:
            stop.set()
    warned = server.overwritten()
    return {
        name: [each | {"warned": name in warned} for each in outcome] for name, outcome in outcomes.items()
    }


def main(address: str, source: str, seeds: range) -> None:
    """Run the programs and the situations from standard input, and write their `Report` to standard output."""
    if not Path(captf_runtime.__file__).is_relative_to(source):
        raise ImportError(f"{captf_runtime.__file__} is not in {source}")
    BaseManager.register("server")
    link: Any = BaseManager(address, authkey=b"")
    link.connect()
    server = link.server(source)
    cases = msgspec.json.decode(sys.stdin.buffer.read(), type=list[Situation])
    report = outcomes_of(server, seeds) if seeds else {}, results_of(server, cases) if cases else []
    sys.stdout.buffer.write(msgspec.json.encode(report))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], range(*map(int, sys.argv[3:])))

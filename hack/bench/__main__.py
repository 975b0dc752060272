"""Benchmarks the library, `captf` and their peers against a real API server, and checks the limits.

The API server binaries are found or installed as for the tests. The newest versions of the peers are installed once
into a folder that is kept. The Go peers are built only if `go` is available. The programs run in turn, and the lowest
result of each counts, because other load on the machine can only make a run slower.
"""

from __future__ import annotations

import argparse
import os
import platform
import re
import shutil
import sys
from collections.abc import Callable, Sequence
from dataclasses import astuple, dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import TypeVar

from captf_runtime import Client
from captf_runtime.testing.programs import ProgramMissing
from captf_runtime.testing.real_control_plane import RealControlPlane
from hack.bench import commands, in_pod, scaling, server, writes
from hack.bench.measurement import BenchmarkError, Measurement
from hack.bench.peers.install import SOURCES, build_go_peers, install_python_peers, output

T = TypeVar("T")

_WARM_UP_OBJECTS = 20


@dataclass(frozen=True)
class Program:
    """A program of one benchmark.

    Attributes:
        is_reference: Whether the library's limits are relative to this peer.
        is_slow: Whether the program runs only in the first round, to keep the benchmark short. The best of
            several runs has an advantage over a single one, so never set it for a peer in a headline figure.
    """

    name: str
    command: tuple[str, ...]
    is_reference: bool = False
    is_slow: bool = False


@dataclass(frozen=True)
class Check:
    """The library's result and a peer's result. The check passes if their ratio is at most `limit`."""

    what: str
    ours: float
    peer: float
    limit: float

    @property
    def met(self) -> bool:
        """Whether the library's result is within the limit."""
        return self.ours <= self.limit * self.peer

    def __str__(self) -> str:
        verdict = "met" if self.met else "MISSED"
        return f"{verdict}: {self.ours / self.peer:.2f} times the {self.what}, limit: {self.limit:g}"


def find_programs(options: argparse.Namespace) -> tuple[list[Program], list[Program]]:
    """Return the programs of the write benchmark and of the list benchmark. The library is first in both."""
    writers = [
        Program("captf_runtime", (sys.executable, "-m", in_pod.__name__, "hack.bench.websites", "run"))
    ]
    readers = [Program("captf_runtime", (sys.executable, "-m", "hack.bench.reconcile"))]
    if options.client_go:
        readers.append(Program("client-go, prebuilt", (options.client_go,)))
    if options.no_peers:
        return writers, readers
    report_progress(f"installing the peers in {options.peers}")
    if shutil.which("go"):
        folder, versions = build_go_peers(options.peers.absolute(), options.go_module)
        websites, secrets = str(folder / "websites"), str(folder / "secrets")
        runtime = f"controller-runtime {versions['controller-runtime']}"
        writers += [
            Program(f"{runtime}, server-side apply", (websites, "--apply"), is_reference=True),
            Program(f"{runtime}, CreateOrUpdate", (websites,)),
        ]
        readers += [
            Program(f"{runtime}, typed, protobuf", (secrets, "--with=typed"), is_reference=True),
            Program(f"{runtime}, unstructured", (secrets, "--with=unstructured"), is_slow=True),
            Program(f"client-go {versions['client-go']}, JSON", (secrets, "--with=client-go")),
        ]
    else:
        report_progress("no `go` on the PATH: controller-runtime is not measured, and no limit is checked")
    python, versions = install_python_peers(options.peers.absolute() / "python")
    kopf, official = f"kopf {versions['kopf']}", f"Official Python client {versions['kubernetes']}"
    kopf_run = (python, "-m", "kopf", "run", "--standalone", "--quiet")
    writers.append(Program(kopf, (*kopf_run, str(SOURCES / "websites_kopf.py")), is_slow=True))
    readers += [
        Program(official, (python, str(SOURCES / "official.py")), is_slow=True),
        Program(kopf, (python, str(SOURCES / "with_kopf.py")), is_slow=True),
    ]
    return writers, readers


def run_rounds(
    programs: Sequence[Program], rounds: int, run: Callable[[Program], T]
) -> dict[Program, list[T]]:
    """Run the programs in turn, and return the results of each."""
    results: dict[Program, list[T]] = {program: [] for program in programs}
    for number in range(rounds):
        for program in programs:
            if number == 0 or not program.is_slow:
                results[program].append(run(program))
                report_progress(f"round {number + 1} of {rounds}, {program.name}: {results[program][-1]}")
    return results


def benchmark_writes(programs: Sequence[Program], options: argparse.Namespace) -> list[Check]:
    """Run the write benchmark, print its results and return its checks."""
    with (
        RealControlPlane(controllers=False) as plane,
        Client.from_config(kubeconfig=plane.kubeconfig) as client,
    ):
        variables = in_pod.pod_environment(plane.directory, plane.url, plane.ca_pem, plane.admin.token)
        variables["KUBECONFIG"] = str(plane.kubeconfig)  # For the peers.

        def run(program: Program, count: int = options.websites) -> writes.Usage:
            return writes.measure(client, variables, program.command, count)

        writes.install_crd(client)
        for program in programs:  # This fills the bytecode cache of the Python programs.
            run(program, _WARM_UP_OBJECTS)
        results = run_rounds(programs, options.rounds, run)
    best = {
        program: writes.Usage(*map(min, zip(*map(astuple, runs), strict=True)))
        for program, runs in results.items()
    }
    print(f"\nOne ConfigMap and one status for each of {options.websites:,} custom resources:\n")
    print(
        "| Program | Time (s) | CPU (s) | Peak memory (MiB) | Requests |\n| --- | ---: | ---: | ---: | ---: |"
    )
    for program, usage in best.items():
        print(
            f"| {program.name} | {usage.seconds:.1f} | {usage.cpu_seconds:.1f} "
            f"| {usage.peak_mib:.0f} | {usage.requests:,} |"
        )
    ours = best[programs[0]]
    return [
        check
        for peer, usage in best.items()
        if peer.is_reference
        for check in (
            Check(f"CPU time of {peer.name}", ours.cpu_seconds, usage.cpu_seconds, 1.1),
            Check(f"wall time of {peer.name}", ours.seconds, usage.seconds, 1),
            Check(f"peak memory of {peer.name}", ours.peak_mib, usage.peak_mib, 1.3),
        )
    ]


def benchmark_list(programs: Sequence[Program], options: argparse.Namespace) -> list[Check]:
    """Run the list benchmark, print its results and return its checks."""
    with RealControlPlane(controllers=False) as plane:
        arguments = ("--kubeconfig", plane.kubeconfig, "--namespace", server.NAME)

        def run(program: Program) -> Measurement:
            lines = output(*program.command, *arguments, "--expect", str(options.objects)).splitlines()
            return Measurement.of_line(lines[-1])

        with Client.from_config(kubeconfig=plane.kubeconfig) as client:
            report_progress(f"creating {options.objects:,} Secrets")
            server.fill(client, options.objects, options.size)
        # These runs take about a second, so they vary more than those of the write benchmark and cost less.
        results = run_rounds(programs, 2 * options.rounds, run)
    best = {program: min(runs, key=lambda run: run.total_seconds) for program, runs in results.items()}
    print(f"\nList and reconcile {options.objects:,} Secrets of {options.size:,} bytes:\n")
    print("| Program | Sync (s) | Reconcile (s) | Total (s) | Memory (MiB) | Requests |")
    print("| --- | ---: | ---: | ---: | ---: | ---: |")
    for program, result in best.items():
        print(
            f"| {program.name} | {result.sync_seconds:.2f} | {result.reconcile_seconds:.2f} "
            f"| {result.total_seconds:.2f} | {result.rss_mib_growth:.0f} | {result.requests} |"
        )
    # Only the library's first list is consistent.
    time_limit = 1.15 if server.etcd_version() >= server.ETCD_FOR_CACHED_LISTS else 1.8
    ours = best[programs[0]]
    return [
        check
        for peer, result in best.items()
        if peer.is_reference
        for check in (
            Check(f"time of {peer.name}", ours.total_seconds, result.total_seconds, time_limit),
            Check(f"memory of {peer.name}", ours.rss_mib_growth, result.rss_mib_growth, 0.5),
        )
    ]


def benchmark_commands(rounds: int) -> list[Check]:
    """Compare the CPU time of `captf` with kubectl's, print the results and return their checks."""
    with RealControlPlane(controllers=False) as plane:
        with Client.from_config(kubeconfig=plane.kubeconfig) as client:
            commands.create_objects(client)
        # The additional run fills the bytecode cache and kubectl's discovery cache.
        results = {
            comparison: [commands.measure(comparison, plane.kubeconfig) for _ in range(rounds + 1)]
            for comparison in commands.COMPARISONS
        }
    print("\nCommands for a cluster with three machines:\n")
    print("| Command | CPU (s) | kubectl (CPU s) |\n| --- | ---: | ---: |")
    checks = []
    for comparison, runs in results.items():
        ours, kubectl = map(min, zip(*runs, strict=True))
        print(f"| {comparison.name} | {ours:.2f} | {kubectl:.2f} |")
        checks.append(Check(f"CPU time of kubectl ({comparison.name})", ours, kubectl, comparison.limit))
    return checks


def benchmark_scaling(rounds: int) -> list[Check]:
    """Time the commands that read many objects, print the results, and check that each grows at most linearly."""
    results = scaling.measure(rounds)
    sizes = " / ".join(f"{size:,}" for size in scaling.SIZES)
    print(f"\n| Command, with {sizes} objects | Time (s) | CPU (s) |\n| --- | ---: | ---: |")
    checks = []
    for command, timings in results.items():
        seconds = " / ".join(f"{timing.seconds:.2f}" for timing in timings)
        cpu_seconds = " / ".join(f"{timing.cpu_seconds:.2f}" for timing in timings)
        print(f"| `captf {command}` | {seconds} | {cpu_seconds} |")
        *_, smaller, larger = (one.seconds / size for one, size in zip(timings, scaling.SIZES, strict=True))
        checks.append(Check(f"time per object of `captf {command}` with fewer objects", larger, smaller, 1.0))
    return checks


def describe_machine() -> str:
    """Describe the hardware and software of this run."""
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    cpu = model[1] if model else platform.machine()
    return f"{os.cpu_count()} cores {cpu}, Python {platform.python_version()}, load {os.getloadavg()[0]:.1f}"


def report_progress(text: str) -> None:
    """Print a progress message, separately from the results."""
    print(f"bench: {text}", file=sys.stderr, flush=True)


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"must be a whole number of at least 1, got {text!r}")
    return int(text)


def main(arguments: Sequence[str]) -> int:
    """Run the benchmarks. Exit with 1 if a limit is exceeded, or 2 if a program could not be measured."""
    parser = argparse.ArgumentParser(
        prog="make bench",
        description=(__doc__ or "").splitlines()[0],
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    option = parser.add_argument
    option("--only", choices=("writes", "list", "commands", "scaling"), help="run one of the benchmarks")
    option("--websites", type=_positive, default=2_000, help="custom resources in the write benchmark")
    option("--objects", type=_positive, default=10_000, help="Secrets in the list benchmark")
    option("--size", type=_positive, default=2048, help="bytes in each Secret")
    option("--rounds", type=_positive, default=5, help="runs of each writer; a reader runs twice as often")
    option("--peers", type=Path, default="dist/bench", help="the folder that the peers are installed in")
    option("--go-module", default="sigs.k8s.io/controller-runtime@latest", help="the version of the Go peers")
    option(
        "--client-go", help="a binary of peers/secrets.go for the list benchmark, if `go` is not available"
    )
    option("--no-peers", action="store_true", help="measure the library only")
    options = parser.parse_args(arguments)
    if sys.platform != "linux":
        parser.error("the benchmarks need Linux, because they read CPU and memory use from /proc")
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # An installed program starts from cached bytecode.
    print(f"{datetime.now(UTC):%Y-%m-%d}, {describe_machine()}")
    checks: list[Check] = []
    try:
        writers, readers = ([], []) if options.only in ("commands", "scaling") else find_programs(options)
        if options.only in (None, "writes"):
            checks += benchmark_writes(writers, options)
        if options.only in (None, "list"):
            checks += benchmark_list(readers, options)
        if options.only in (None, "commands"):
            checks += benchmark_commands(options.rounds)
        if options.only in (None, "scaling"):
            checks += benchmark_scaling(options.rounds)
    except (ProgramMissing, BenchmarkError) as error:
        report_progress(str(error))
        return 2
    print("", *checks, sep="\n")
    return 0 if all(check.met for check in checks) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

"""Compares the time until a TerraformCluster is Ready with a bare Job that runs `init` and `apply` on the same files.

It needs a cluster with Cluster API and CAPTF, and an image of examples/modules/cluster that has /bin/sh. It works in a
new namespace with restricted Pod Security, and deletes that namespace at the end. The exit status is 1 if the limit is
exceeded.

The bare Job has the same image and resources, and uses the `kubernetes` backend. The two run in alternating order.
Since version 1.13, Cluster API reconciles an object once per second at most, and sets the owner reference in its third
reconcile. To measure without that wait, set EXP_RECONCILER_RATE_LIMITING=false for `clusterctl init`.
"""

from __future__ import annotations

import shlex
import statistics
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import click

from captf_controllers.api import labels, names
from captf_controllers.api.kinds import CLUSTER, TERRAFORM_CLUSTER
from captf_controllers.contract.rendering import MAIN_FILE, TFVARS_FILE
from captf_controllers.jobs.views import SOURCE_CONTAINER
from captf_controllers.json_paths import mapping_at
from captf_controllers.localenv import manifests
from captf_runtime import Client, Object
from captf_runtime.client import ApiError
from captf_runtime.client.watch import WatchStream
from captf_runtime.objects import JOB, NAMESPACE, POD, SECRET, Kind, labels_of, name_of, parse_time

#: The highest acceptable ratio of the two medians.
LIMIT = 1.8
TIMEOUT_SECONDS = 300
WATCH_SECONDS = 24 * 3600
WARM_UP = "warm-up"
CREDENTIALS = "credentials"
BARE_FILES = "bare-files"

OWNED = "Cluster API set the owner reference"
JOB_CREATED = "Job created"
SCHEDULED = "Pod scheduled"
FIRST_LOG = "First log line of the module container"
LAST_LOG = "Last log line of the module container"
EXITED = "Kubelet reported the exit"
POD_SUCCEEDED = "Pod succeeded"
JOB_COMPLETE = "Job complete"
READY = "TerraformCluster Ready"
MILESTONES = (OWNED, JOB_CREATED, SCHEDULED, FIRST_LOG, LAST_LOG, EXITED, POD_SUCCEEDED, JOB_COMPLETE, READY)
JOB_FAILED = "Job failed"

#: The seconds from the start of a run to each milestone that it reached.
Timeline = Mapping[str, float]


def milestones_of(obj: Object) -> Iterator[str]:
    """Yield the milestones that a TerraformCluster, Job or Pod has reached."""
    status = mapping_at(obj, "status")
    true = {one["type"] for one in status.get("conditions") or () if one["status"] == "True"}
    if obj["kind"] == JOB.kind:
        reached = {JOB_CREATED: True, JOB_COMPLETE: "Complete" in true, JOB_FAILED: "Failed" in true}
    elif obj["kind"] == POD.kind:
        reached = {
            SCHEDULED: "PodScheduled" in true,
            EXITED: any("terminated" in one["state"] for one in status.get("containerStatuses") or ()),
            POD_SUCCEEDED: status.get("phase") == "Succeeded",
        }
    else:
        reached = {OWNED: "ownerReferences" in obj["metadata"], READY: "Ready" in true}
    yield from (milestone for milestone, is_reached in reached.items() if is_reached)


class Recorder:
    """Records when the watches first report each milestone of each run. `pods` has the first pod of each run."""

    def __init__(self) -> None:
        self._times: dict[str, dict[str, float]] = defaultdict(dict)
        self._changed = threading.Condition()
        self.pods: dict[str, Object] = {}

    def follow(self, stream: WatchStream) -> None:
        """Record the events of a watch until it is closed."""
        for event in stream:
            now, obj = time.time(), event.decode()
            run = labels_of(obj).get(labels.OWNER_NAME) or labels_of(obj).get("job-name") or name_of(obj)
            with self._changed:
                if obj["kind"] == POD.kind:
                    self.pods.setdefault(run, obj)
                for milestone in milestones_of(obj):
                    self._times[run].setdefault(milestone, now)
                self._changed.notify_all()

    def wait(self, run: str, wanted: set[str]) -> dict[str, float]:
        """Wait until a run reaches the wanted milestones, fails or times out. Return its milestones' Unix times."""
        with self._changed:
            times = self._times[run]
            self._changed.wait_for(lambda: wanted <= times.keys() or JOB_FAILED in times, TIMEOUT_SECONDS)
            return dict(times)


class Benchmark:
    """Runs TerraformClusters and bare Jobs in one namespace, one at a time."""

    def __init__(self, client: Client, namespace: str, image: str, recorder: Recorder) -> None:
        self._client, self._namespace, self._image, self._recorder = client, namespace, image, recorder
        self._pod_spec: Object = {}

    def warm_up(self) -> None:
        """Pull the images, and copy the files and the pod settings of CAPTF's Job for the bare Jobs."""
        self._create(SECRET, manifests.secret(CREDENTIALS, self._namespace, {}))
        self.run_captf(WARM_UP)
        record = names.durable_inputs_secret(TERRAFORM_CLUSTER.kind, WARM_UP)
        data = self._client.get(SECRET, record, self._namespace)["data"]
        files = {name: data[name] for name in (MAIN_FILE, TFVARS_FILE)}
        self._create(SECRET, {"metadata": {"name": BARE_FILES}, "data": files})
        self._pod_spec = self._recorder.pods[WARM_UP]["spec"]

    def run_captf(self, name: str) -> Timeline:
        """Create a Cluster and its TerraformCluster, and wait until the TerraformCluster is Ready."""
        cluster = manifests.cluster(name, self._namespace)
        del cluster["spec"]["controlPlaneRef"]
        spec = {"source": {"image": self._image}, "identityRef": {"kind": "Secret", "name": CREDENTIALS}}
        started = time.time()
        self._create(TERRAFORM_CLUSTER, {"metadata": {"name": name}, "spec": spec})
        self._create(CLUSTER, cluster)
        return self._wait(name, started, {READY, JOB_COMPLETE})

    def run_bare(self, name: str) -> Timeline:
        """Create a Job that runs only `init` and `apply`, and wait until it is complete."""
        started = time.time()
        self._create(JOB, bare_job(name, self._namespace, self._pod_spec))
        return self._wait(name, started, {JOB_COMPLETE})

    def _create(self, kind: Kind, obj: Object) -> None:
        self._client.create(kind, {"apiVersion": kind.api_version, "kind": kind.kind, **obj}, self._namespace)

    def _wait(self, run: str, started: float, wanted: set[str]) -> Timeline:
        """Wait for the wanted milestones and return the timeline. The times of the log come from the node's clock."""
        times, log = self._recorder.wait(run, wanted), self._log(run)
        if not wanted <= times.keys():
            problem = (
                f"Run {run} did not finish. It reached: {', '.join(times) or 'nothing'}. Check that Cluster API and "
                "CAPTF are running, that the nodes can pull the image, and that the image has /bin/sh."
            )
            raise click.ClickException("\n".join([problem, *log]))
        if logged := [parse_time(line.split()[0]).timestamp() for line in log]:
            times |= {FIRST_LOG: min(logged), LAST_LOG: max(logged)}
        return {milestone: at - started for milestone, at in times.items()}

    def _log(self, run: str) -> list[str]:
        """Return the lines of the module container's log, each with a timestamp, if the log is available."""
        if (pod := self._recorder.pods.get(run)) is None:
            return []
        path = f"/api/v1/namespaces/{self._namespace}/pods/{name_of(pod)}/log"
        response = self._client.raw("GET", path, query={"container": SOURCE_CONTAINER, "timestamps": "true"})
        return response.data.decode().splitlines() if response.status == 200 else []


def bare_job(name: str, namespace: str, captf_pod: Object) -> Object:
    """Return a Job with one container, and the image, ServiceAccount, resources and backend of a CAPTF pod."""
    (source,) = (one for one in captf_pod["containers"] if one["name"] == SOURCE_CONTAINER)
    backend = (f"secret_suffix={name}", f"namespace={namespace}", "in_cluster_config=true")
    script = f"""
        mkdir /captf/work/root
        cd /captf/work/root
        cp /captf/config/*.json .
        /captf/runtime init -no-color {shlex.join(f"-backend-config={value}" for value in backend)}
        exec /captf/runtime apply -no-color -auto-approve
    """
    container = {
        **{key: source[key] for key in ("name", "image", "imagePullPolicy", "resources", "securityContext")},
        "command": ["/bin/sh", "-ec", script],
        "env": [one for one in source["env"] if "value" in one],
        "volumeMounts": [{"name": one, "mountPath": f"/captf/{one}"} for one in ("work", "config")]
        + [{"name": "tmp", "mountPath": "/tmp"}],
    }
    pod = {
        **{key: captf_pod[key] for key in ("restartPolicy", "serviceAccountName", "securityContext")},
        "containers": [container],
        "volumes": [{"name": one, "emptyDir": {}} for one in ("work", "tmp")]
        + [{"name": "config", "secret": {"secretName": BARE_FILES}}],
    }
    return {"metadata": {"name": name}, "spec": {"backoffLimit": 0, "template": {"spec": pod}}}


@contextmanager
def temporary_namespace(client: Client) -> Iterator[str]:
    """Create a namespace that enforces restricted Pod Security. At the end, delete its Clusters and then itself."""
    metadata = {
        "generateName": "job-latency-",
        "labels": {"pod-security.kubernetes.io/enforce": "restricted"},
    }
    name = name_of(client.create(NAMESPACE, {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}))
    try:
        yield name
    finally:
        # A destroy Job cannot start in a terminating namespace.
        client.delete_collection(CLUSTER, name, propagation_policy="Background")
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while client.list(CLUSTER, name).items and time.monotonic() < deadline:
            time.sleep(1)
        if client.list(CLUSTER, name).items:
            click.echo(f"Namespace {name} was kept, because its Clusters are still being deleted.", err=True)
        else:
            client.delete(NAMESPACE, name, propagation_policy="Background")


def measure(client: Client, image: str, pairs: int) -> tuple[list[Timeline], list[Timeline]]:
    """Run the pairs in alternating order, and return the timelines of the bare Jobs and of the TerraformClusters."""
    bare: list[Timeline] = []
    captf: list[Timeline] = []
    with temporary_namespace(client) as namespace, ExitStack() as watches:
        recorder = Recorder()
        for kind in (TERRAFORM_CLUSTER, JOB, POD):
            stream = client.watch(
                kind,
                namespace,
                resource_version="0",
                allow_bookmarks=False,
                timeout_seconds=WATCH_SECONDS,
                read_timeout=WATCH_SECONDS,
            )
            threading.Thread(
                target=recorder.follow, args=(watches.enter_context(stream),), daemon=True
            ).start()
        benchmark = Benchmark(client, namespace, image, recorder)
        benchmark.warm_up()
        for pair in range(pairs):
            sides = [("bare", benchmark.run_bare, bare), ("captf", benchmark.run_captf, captf)]
            for side, run, timelines in reversed(sides) if pair % 2 else sides:
                # The kubelet polls its containers once a second, and the previous run ended at a fixed point of that
                # period. Spread the starts evenly over it.
                time.sleep(1 + pair / pairs)
                timelines.append(run(f"{side}{pair}"))
            click.echo(
                f"Pair {pair + 1}: bare Job {bare[-1][JOB_COMPLETE]:.2f} s, CAPTF {captf[-1][READY]:.2f} s"
            )
    return bare, captf


def median(timelines: Sequence[Timeline], milestone: str) -> float:
    """Return the median time of a milestone in the runs that reached it."""
    return statistics.median(timeline[milestone] for timeline in timelines if milestone in timeline)


def timeline_table(*sides: Sequence[Timeline]) -> Iterator[str]:
    """Yield the lines of a Markdown table with the median time of each milestone."""
    yield "| Median seconds until | Bare Job | CAPTF |\n| --- | ---: | ---: |"
    for milestone in MILESTONES:
        cells = (
            f"{median(side, milestone):.2f}" if any(milestone in timeline for timeline in side) else ""
            for side in sides
        )
        yield f"| {milestone} | {' | '.join(cells)} |"


@click.command(help=__doc__)
@click.option("--image", required=True, help="The module image, as the nodes pull it.")
@click.option(
    "--pairs", type=click.IntRange(1), default=7, show_default=True, help="The number of runs per side."
)
@click.option(
    "--kubeconfig",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="The cluster to use. The default is kubectl's current context.",
)
def main(image: str, pairs: int, kubeconfig: Path | None) -> None:
    """Run the benchmark and print the result."""
    with Client.from_config(kubeconfig=kubeconfig) as client:
        try:
            client.list(TERRAFORM_CLUSTER, "default")
        except ApiError as error:
            raise click.ClickException(
                f"Cannot list TerraformClusters. Is CAPTF installed? {error}"
            ) from None
        bare, captf = measure(client, image, pairs)
    click.echo("\n".join(["", *timeline_table(bare, captf), ""]))
    ratio = median(captf, READY) / median(bare, JOB_COMPLETE)
    own_ratio = (median(captf, READY) - median(captf, OWNED)) / median(bare, JOB_COMPLETE)
    click.echo(f"Without the wait for Cluster API's owner reference, the ratio is {own_ratio:.2f}.")
    verdict = "met" if ratio <= LIMIT else "MISSED"
    click.echo(f"{verdict}: Ready takes {ratio:.2f} times as long as the bare Job (at most {LIMIT})")
    sys.exit(ratio > LIMIT)


if __name__ == "__main__":
    main()

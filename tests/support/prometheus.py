"""A real Prometheus server on loopback, which evaluates the shipped alerts and the queries of the dashboard."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import yaml
from tests.support.manifests import CONFIG

from captf_runtime.objects import Object
from captf_runtime.testing.programs import require
from captf_runtime.testing.real_control_plane import reserved_port
from captf_runtime.testing.waiting import eventually

_FOLDER = CONFIG / "prometheus"
_LOOPBACK = build_opener(ProxyHandler({}))


@dataclass(frozen=True)
class Prometheus:
    url: str

    def is_ready(self) -> bool:
        try:
            _LOOPBACK.open(f"{self.url}/-/ready", timeout=60).close()
        except HTTPError as error:
            error.close()
            return False
        except OSError:
            return False
        return True

    def query(self, expression: str, legend: str = "") -> dict[str, float]:
        """Return the current value of each series by its legend, in which `{{label}}` stands for a label's value."""
        with _LOOPBACK.open(
            f"{self.url}/api/v1/query?{urlencode({'query': expression})}", timeout=60
        ) as response:
            series = json.load(response)["data"]["result"]
        template = legend.replace("{{", "{").replace("}}", "}")
        values = {template.format_map(each["metric"]): float(each["value"][1]) for each in series}
        assert len(values) == len(series), f"several series of {expression} have the same legend"
        return values

    def dashboard(self) -> dict[str, dict[str, float]]:
        """Return the values that each panel shows, by the panel's title."""
        shown = {}
        for panel in json.loads((_FOLDER / "dashboard.json").read_text())["panels"]:
            [target] = panel["targets"]
            shown[panel["title"]] = self.query(target["expr"], target.get("legendFormat", ""))
        return shown


@contextmanager
def running_prometheus(folder: Path, scrape_configs: Sequence[Object]) -> Iterator[Prometheus]:
    """Start Prometheus with its files in `folder`. It scrapes its targets every second."""
    rules = yaml.safe_load((_FOLDER / "alerts.yaml").read_text())["spec"]
    (folder / "rules.yaml").write_text(yaml.safe_dump(rules))
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": ["rules.yaml"],
        "scrape_configs": scrape_configs,
    }
    (folder / "prometheus.yaml").write_text(yaml.safe_dump(config))
    with reserved_port() as port:
        flags = ["--config.file=prometheus.yaml", "--storage.tsdb.path=data", "--log.level=warn"]
        command = [require("prometheus"), *flags, f"--web.listen-address=127.0.0.1:{port}"]
        with subprocess.Popen(command, cwd=folder) as process:
            try:
                prometheus = Prometheus(f"http://127.0.0.1:{port}")
                eventually(lambda: process.poll() is not None or prometheus.is_ready(), timeout=300)
                assert process.poll() is None, "Prometheus has exited"
                yield prometheus
            finally:
                process.kill()

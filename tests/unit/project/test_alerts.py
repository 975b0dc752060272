"""The alert rules and the dashboard use existing metrics, and the rules fire in the intended cases."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample
from tests.support.manifests import CONFIG, REPOSITORY, of_kind, rendered
from tests.support.runbooks import examples_of

from captf_controllers.api.kinds import WORKLOAD_KINDS
from captf_controllers.api.names import ELECTION_LEASE
from captf_controllers.job_sample import JobSample
from captf_controllers.manager.wiring import ServedMetrics
from captf_controllers.metrics import ObjectGauges
from captf_runtime.queue import WorkQueue
from captf_runtime.testing.programs import require

FOLDER = CONFIG / "prometheus"
SPEC: dict[str, Any] = yaml.safe_load((FOLDER / "alerts.yaml").read_text())["spec"]
RULES: list[dict[str, Any]] = SPEC["groups"][0]["rules"]
DASHBOARD: dict[str, Any] = json.loads((FOLDER / "dashboard.json").read_text())

#: Name, severity and duration, in the order that overlays patch by.
TABLE = [
    ("CAPTFJobFailing", "warning", None),
    ("CAPTFDestroyStuck", "critical", "30m"),
    ("CAPTFClusterDrift", "warning", "1h"),
    ("CAPTFStateUnreadable", "critical", None),
    ("CAPTFForceUnlocks", "warning", None),
    ("CAPTFReconcileErrors", "warning", "10m"),
    ("CAPTFJobSlow", "info", "30m"),
    ("CAPTFJobQueueSlow", "warning", "10m"),
    ("CAPTFStateNearSecretLimit", "warning", "15m"),
    ("CAPTFInputsNearLimit", "warning", "15m"),
    ("CAPTFNoRecentSuccess", "warning", "30m"),
    ("CAPTFManagerDown", "critical", "10m"),
    ("CAPTFDeletionWaiting", "warning", "1h"),
    ("CAPTFNeedsAttention", "warning", "10m"),
]
#: The values that a label can take, as far as the rules name any.
VALUES = {
    "kind": {kind.kind for kind in WORKLOAD_KINDS},
    "op": {"apply", "destroy", "refresh", "drift", "plan", "restore"},
    "result": {"succeeded", "blocked", "plan_changed", "deadline", "interrupted", "failed"},
}
SELECTOR = re.compile(r"([a-z_]+)\{([^}]*)\}|\b((?:captf|controller_runtime)_[a-z_]+)\b")
MATCHER = re.compile(r'(\w+)(=~|!=|=)"([^"]*)"')
GROUPING = re.compile(r"by \(([^)]*)\)")


def served() -> list[Sample]:
    """Return the samples of a manager that has recorded a value for every metric that an alert uses."""
    library, kind = ServedMetrics(), "TerraformCluster"
    library.reconcile_errors.labels("terraformcluster").inc()
    library.rest_requests.labels("200", "GET", "api").inc()
    library.add_queue("terraformcluster", WorkQueue().stats)
    library.leader.labels(ELECTION_LEASE).set(1)
    metrics = library.own
    metrics.build_info("1.0.0", "commit", "v1beta2")
    metrics.job_finished(kind, JobSample("destroy", "failed", duration=60, queued=10))
    metrics.state_unreadable(kind, "StateLost")
    metrics.active_jobs = lambda: {(kind, "apply"): 1}
    gauges = ObjectGauges(
        drift_detected=True,
        deletion_waiting=True,
        state_bytes=1,
        inputs_bytes=1,
        last_success={"drift": datetime.now(UTC)},
    )
    metrics.record_object(kind, "team-a", "prod", gauges)
    metrics.record_attention(kind, "team-a", "prod", "JobPodStranded", "worker-1")
    families = text_string_to_metric_families(library.exposition().decode())
    return [sample for family in families for sample in family.samples]


def promtool(folder: Path, *arguments: str) -> None:
    subprocess.run([require("promtool"), *arguments], cwd=folder, check=True)


def test_rules_keep_their_order_severity_and_duration() -> None:
    assert [(rule["alert"], rule["labels"]["severity"], rule.get("for")) for rule in RULES] == TABLE
    assert [group["name"] for group in SPEC["groups"]] == ["captf"]
    for rule in RULES:
        assert set(rule["annotations"]) == {"summary", "description", "runbook_url", "dashboard_path"}


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule["alert"])
def test_rule_uses_only_existing_metrics_labels_and_values(rule: dict[str, Any]) -> None:
    known = {sample.name: set(sample.labels) for sample in served()}
    carried: set[str] = set()
    for name, matchers, bare in SELECTOR.findall(rule["expr"]):
        series = name or bare
        assert series in known, series
        carried |= known[series]
        for label, operator, value in MATCHER.findall(matchers):
            assert label in known[series], f"{series} has no label {label}"
            if label in VALUES:
                values = value.split("|") if operator == "=~" else [value]
                assert set(values) <= VALUES[label]
    assert carried
    for labels in GROUPING.findall(rule["expr"]):
        assert {label.strip() for label in labels.split(",")} <= carried
    for label in re.findall(r"\$labels\.(\w+)", rule["annotations"]["description"]):
        assert label in carried


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule["alert"])
def test_the_rule_points_to_its_runbook_and_to_a_panel_of_its_series(rule: dict[str, Any]) -> None:
    path = rule["annotations"]["dashboard_path"]
    [panel] = [one for one in DASHBOARD["panels"] if path == f"/d/{DASHBOARD['uid']}?viewPanel={one['id']}"]
    [target] = panel["targets"]
    shown = SELECTOR.findall(target["expr"])
    assert shown
    assert shown == SELECTOR.findall(rule["expr"])[: len(shown)]
    url = urlsplit(rule["annotations"]["runbook_url"])
    assert (url.scheme, url.netloc) == ("https", "captf.invalid"), "the placeholder host cannot be registered"
    assert url.fragment == rule["alert"].lower()
    page = REPOSITORY / url.path.removeprefix("/")
    assert page.suffix == ".md", "released overlays point to a copy of the folder docs"
    headings = re.findall(r"^#+ (.*)$", page.read_text(), re.MULTILINE)
    assert rule["alert"] in headings


def documented_overlay(tmp_path: Path, name: str) -> list[dict[str, Any]]:
    """Build an overlay exactly as the documentation shows it."""
    overlay = examples_of(REPOSITORY / "docs" / "monitoring.md")[name]
    beside = os.path.relpath(CONFIG, tmp_path.resolve())
    (tmp_path / "kustomization.yaml").write_text(overlay.replace("../captf/config", beside))
    rendered = subprocess.check_output([require("kubectl"), "kustomize", tmp_path])
    return [document for document in yaml.safe_load_all(rendered) if document]


def test_overlay_adds_the_release_label_without_changing_the_selectors(tmp_path: Path) -> None:
    objects = documented_overlay(tmp_path, "release-label")
    for kind in ("ServiceMonitor", "PrometheusRule"):
        assert of_kind(objects, kind)["metadata"]["labels"]["release"] == "monitoring"
    assert "release" not in of_kind(objects, "Service")["spec"]["selector"]


def test_token_component_changes_only_how_the_monitor_logs_in() -> None:
    """Grafana Alloy and OpenShift drop a ServiceMonitor that names a file."""
    usual, with_token = rendered("prometheus"), rendered("prometheus-token")
    assert [obj["kind"] for obj in usual if obj not in with_token] == ["ServiceMonitor"]
    [before], [after] = (
        of_kind(objects, "ServiceMonitor")["spec"]["endpoints"] for objects in (usual, with_token)
    )
    del before["bearerTokenFile"]
    secret = of_kind(with_token, "Secret")["metadata"]["name"]
    assert after == before | {"authorization": {"credentials": {"name": secret, "key": "token"}}}
    assert "File" not in json.dumps(after)


def test_overlay_replaces_the_runbook_host(tmp_path: Path) -> None:
    objects = documented_overlay(tmp_path, "runbook-host")
    rules = of_kind(objects, "PrometheusRule")["spec"]["groups"][0]["rules"]
    assert [rule["annotations"]["runbook_url"] for rule in rules] == [
        f"https://wiki.example.com/platform/captf/docs/reference/alerts.md#{rule['alert'].lower()}"
        for rule in rules
    ]
    assert "runbooks" not in [obj["metadata"]["name"] for obj in objects], "the ConfigMap is not deployed"


@pytest.mark.acceptance("DJ26")
def test_rules_pass_the_promtool_unit_tests(tmp_path: Path) -> None:
    (tmp_path / "rules.yaml").write_text(yaml.safe_dump(SPEC, sort_keys=False))
    shutil.copy(FOLDER / "tests" / "rules_test.yaml", tmp_path)
    promtool(tmp_path, "check", "rules", "rules.yaml")
    promtool(tmp_path, "test", "rules", "rules_test.yaml")


def test_every_panel_query_returns_the_labels_of_its_legend(tmp_path: Path) -> None:
    series, checks = [], []
    for sample in served():
        labels = ",".join(f'{key}="{value}"' for key, value in sample.labels.items())
        series.append({"series": f"{sample.name}{{{labels}}}", "values": f"0{sample.value:+}x5"})
    for target in (target for panel in DASHBOARD["panels"] for target in panel["targets"]):
        named = re.findall(r"{{(\w+)}}", target.get("legendFormat", ""))
        query = f"({target['expr']}) > -Inf" + "".join(f" unless on ({label}) vector(0)" for label in named)
        checks.append(
            {"expr": f"group({query})", "eval_time": "5m", "exp_samples": [{"labels": "{}", "value": 1}]}
        )
    case = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
    (tmp_path / "panels.yaml").write_text(yaml.safe_dump({"tests": [case]}))
    promtool(tmp_path, "test", "rules", "panels.yaml")


def test_every_rule_has_a_case_that_fires_and_one_that_does_not() -> None:
    cases = yaml.safe_load((FOLDER / "tests" / "rules_test.yaml").read_text())["tests"]
    seen: dict[str, set[bool]] = {}
    for case in cases:
        for check in case["alert_rule_test"]:
            seen.setdefault(check["alertname"], set()).add(bool(check.get("exp_alerts")))
    assert seen == {rule["alert"]: {True, False} for rule in RULES}

"""Tests of ``captf top`` and ``captf timeline``."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from xml.etree import ElementTree

import pytest
from tests.integration.cli.sample_fleet import MACHINE, build_fleet
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM, Harness
from tests.support.situations import DELETIONS, LIVE

from captf_controllers.advice.classification import Classification, classify
from captf_controllers.cli.screens import canvas, top
from captf_controllers.cli.target import Target
from captf_controllers.cli.why import layout
from captf_runtime.objects import JOB, name_of
from captf_runtime.testing.faults import Match, error, forbidden


@pytest.fixture
def captf(captf: CommandLine, harness: Harness) -> CommandLine:
    harness.cached_setup("sample fleet", lambda: build_fleet(harness))
    return captf


def test_top_lists_objects_that_need_attention_first(captf: CommandLine) -> None:
    objects = captf.run("top", "-A", "-o", "json").json["objects"]
    assert [(one["name"], one["state"], one["progress"] or one["reason"]) for one in objects[:6]] == [
        ("edge", "attention", "DestructivePlanBlocked"),
        ("staging-md-0", "failed", "ApplyFailed"),
        ("prod", "running", "12 of 40 resources"),
        ("staging-md-1", "running", "2 of 3 resources"),
        ("prod-md-1", "waiting", "WaitingForClusterOperation"),
        ("dev", "ready", "Ready"),
    ]
    retry = datetime.fromisoformat(objects[1]["retryTime"]) - captf.harness.clock.now()
    assert retry.total_seconds() == pytest.approx(captf.harness.reconcile(MACHINE, "staging-md-0"), abs=1)
    text = captf.run("top").text
    clusters = [line.split()[0] for line in text.splitlines() if line.startswith(TEAM)]
    assert clusters == [f"{TEAM}/{name}" for name in ("edge", "staging", "prod", "dev")]
    assert "apply: Error: InsufficientInstanceCapacity" in text
    # The past approval is no finding.
    (finding,) = captf.run("why", "tfc/prod", "-o", "json").json["findings"]
    assert "12 of 40 resources" in finding["message"]


def test_empty_top_suggests_all_namespaces_only_if_it_has_read_one(harness: Harness, tmp_path: Path) -> None:
    harness.reset()
    captf = CommandLine(harness, harness.server.kubeconfig(tmp_path / "config"))
    assert f"no objects in namespace {TEAM} (use -A for all namespaces)" in captf.run("top").text
    assert "no objects in any namespace\n" in captf.run("top", "-A").text


@pytest.mark.parametrize("words", [("top", "-A"), ("why", "tfc/prod"), ("timeline", "tfc/prod")])
def test_commands_report_that_captf_is_not_installed(captf: CommandLine, words: tuple[str, ...]) -> None:
    captf.harness.server.faults.add(Match(resource="terraformclusters"), error(404, "NotFound"))
    answer = captf.run(*words)
    assert answer.code == 1
    assert "does not serve terraformclusters.infrastructure.cluster.x-k8s.io: install CAPTF" in answer.text


@pytest.mark.parametrize(
    ("situation", "state"),
    [
        ("deleted", "waiting"),
        ("slots taken", "waiting"),
        ("destroy failed", "failed"),
        ("state lost", "attention"),
        ("inputs gone", "attention"),
        ("left behind", "attention"),
        ("namespace terminating", "attention"),
        ("unconfirmed", "attention"),
        ("paused by cluster", "paused"),
    ],
)
def test_object_is_classified(machine_case: Case, situation: str, state: str) -> None:
    (LIVE | DELETIONS)[situation](machine_case)
    assert classify(machine_case.object).state == state


def test_live_top_updates_from_watches_without_listing_again(
    captf: CommandLine, monkeypatch: pytest.MonkeyPatch
) -> None:
    frames: list[str] = []
    monkeypatch.setattr(top, "on_terminal", lambda: True)
    monkeypatch.setattr(top.click, "echo", lambda text, **_: frames.append(text))

    def user() -> Iterator[None]:
        while "Ctrl-C" not in frames[-1] or "tfm/prod-md-1" not in frames[-1]:
            yield time.sleep(0.02)
        captf.harness.forget_requests()
        captf.harness.patch(MACHINE, "prod-md-1", {"metadata": {"finalizers": None}})
        captf.harness.delete(MACHINE, "prod-md-1")
        while "tfm/prod-md-1" in frames[-1]:
            yield time.sleep(0.02)
        raise KeyboardInterrupt

    steps = user()
    assert captf.run("top", between=lambda _: next(steps)).code == 0
    assert "list" not in [asked.verb for asked in captf.harness.server.requests]
    captf.harness.server.faults.add(Match(verb="list"), forbidden("no"))
    assert "you may not list terraformclusters" in captf.run("top").text


@pytest.mark.parametrize(
    ("clusters", "hidden"), [(1, "9994 more objects"), (100, "9996 more objects, 95 more clusters")]
)
def test_one_problem_on_ten_thousand_objects_does_not_hide_another(clusters: int, hidden: str) -> None:
    many = Classification("attention", "StateLost")
    summary = "an error of some length " * 3
    rows = [top.Row((TEAM, f"c{n % clusters}"), Target(MACHINE, f"m{n}"), many) for n in range(10_000)]
    rows.append(
        top.Row((TEAM, "small"), Target(MACHINE, "other"), Classification("failed", "ApplyFailed", summary))
    )
    lines = [canvas.as_text(line, 80) for line in top.screen(rows, datetime.now(UTC), 20, 80)]
    assert (len(lines), lines[3]) == (20, f"{TEAM}/c0  {10_000 // clusters} attention")
    assert f"    {summary.strip()}" in lines
    assert f"and {hidden}:" in lines[-1]


def periods(captf: CommandLine, *options: str) -> list[tuple[str, float]]:
    bars, at = captf.run("timeline", "tfc/prod", "-o", "json", *options).json["bars"], datetime.fromisoformat
    return [
        (bar["result"] or bar["name"], (at(bar["end"]) - at(bar["start"])).seconds)
        for bar in bars
        if bar["end"]
    ]


def test_a_timeline_has_each_job_wait_and_approval(captf: CommandLine) -> None:
    first = [
        ("waiting", 20),
        ("failed", 130),
        ("retry", 90),
        ("succeeded", 250),
        ("blocked", 40),
        ("approval", 310),
    ]
    last = [("waiting", 110), ("running", 218)]
    assert periods(captf) == first + last
    assert periods(captf, "--since", "5m") == last
    assert "…" not in captf.run("timeline", "tfc/prod", "-o", "svg").text, "errors are not truncated"


def test_timeline_reports_missing_jobs_and_events(captf: CommandLine) -> None:
    harness = captf.harness
    harness.client.delete(JOB, name_of(harness.jobs("prod")[1]), TEAM, propagation_policy="Background")
    assert "JobSucceeded" in captf.run("timeline", "tfc/prod").text
    harness.server.faults.add(Match(verb="list", resource="events"), forbidden("no"))
    assert periods(captf) == [("failed", 130), ("blocked", 40), ("approval", 420), ("running", 218)]
    text = captf.run("timeline", "tfc/prod").text
    assert "1 of 4 apply Jobs no longer exist" in text
    assert "You may not list events" in text


@pytest.mark.parametrize("words", ["timeline tfc/a/b", "timeline tfc/prod --since=-1h", "rescue a/b --to c"])
def test_invalid_name_or_duration_is_a_usage_error(captf: CommandLine, words: str) -> None:
    assert captf.run(*words.split()).code == 2


def test_control_characters_and_markup_are_escaped() -> None:
    line = [canvas.Span("<b>&amp;\x1b[2J\n\ud800\uffffü", "red")]
    assert canvas.as_text(line, colour=True) == "\x1b[31m<b>&amp; [2J   ü\x1b[0m"
    picture = ElementTree.fromstring(canvas.as_svg([line], width=9))
    assert [text for text in picture.itertext() if text.strip()] == ["<b>&amp; [2J   ü", "<b>&amp;…"]


@pytest.mark.parametrize("words", ["timeline tfm/staging-md-0", "top --once", "why tfm/staging-md-0"])
def test_errors_are_complete_at_80_columns(
    captf: CommandLine, monkeypatch: pytest.MonkeyPatch, words: str
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("NO_COLOR", "1")
    for module in (canvas, layout, top):
        monkeypatch.setattr(module, "on_terminal", lambda: True)
    harness, error = captf.harness, "Error: InsufficientInstanceCapacity: " + "cannot allocate memory " * 6
    harness.advance(60)
    harness.settle(MACHINE, "staging-md-0")
    harness.finish_job(harness.running_job("staging-md-0"), "failed", tail=error)
    harness.settle(MACHINE, "staging-md-0")
    text = captf.run(*words.split()).text
    assert "InsufficientInstanceCapacity" in text
    assert words.startswith("timeline") or error.strip() in " ".join(text.split())
    assert "…" not in text
    assert [
        line for line in text.splitlines() if len(line) > 80 and not line.startswith("    kubectl ")
    ] == []


@pytest.mark.parametrize(
    ("before", "command", "after"),
    [
        ("Then run:", "kubectl annotate terraformmachine -n team-a m1 captf.io/failed-creations-", ""),
        ("For details, run", "captf why terraformmachine m1 -n team-a.", "It prints the next steps."),
        ("Save it", "(kubectl get terraformcluster -n team-a c1 -o yaml > c1.yaml)", "and retain it."),
        ("Run", "captf --context=prod --kubeconfig=/tmp/config why tfm m1 -n team-a,", "and wait."),
        ("", "ssh captf@192.0.2.7 sudo cat /var/log/cloud-init-output.log", ""),
    ],
)
def test_command_stays_on_one_line(before: str, command: str, after: str) -> None:
    assert canvas.wrap(f"{before} {command} {after}".strip(), 30) == [*filter(None, (before, command, after))]


def test_name_of_a_command_in_a_sentence_is_wrapped() -> None:
    text = "captf abandon lists the resources first and asks, as does captf retain -n team-a"
    assert max(map(len, canvas.wrap(text, 30))) <= 30

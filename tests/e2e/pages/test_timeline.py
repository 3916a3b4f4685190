"""The simulator's timeline and the verify report in a browser."""

from itertools import combinations

import pytest

from clickhouse_sim.simulation.harness.recording import Event, Recording
from clickhouse_sim.simulation.reports.story import story_page
from clickhouse_sim.simulation.world.marks import Mark
from clickhouse_sim.verify.report import Cause, Report, Run, Step, Verdict
from clickhouse_sim.verify.reports.html_report import html_page
from replica.protocol.znodes import TableZnodes
from tests.support.chsim import Chsim

pytestmark = pytest.mark.slow

MARKUP = "<!--<script></script><img src=x onerror=fail()>{{data}}"
BOXES = "nodes => nodes.map(node => node.getBoundingClientRect().toJSON())"


def retried_insert():
    recording = Recording(TableZnodes("/t"))
    recording.now = lambda: float(len(recording.events))
    first = recording.begin("c0", "r1", {"what": "insert", "rows": MARKUP})
    for event in [
        (Mark.NUMBER_ALLOCATED, "r1", "partition all, block-0000000000"),
        (Mark.PART_REGISTERED, "r1", "all_0_0_0"),
        (Mark.PART_REGISTERED, "r2", "other_0_0_0"),
        (Mark.CRASH, "r1", "is killed"),
    ]:
        recording.events.append(Event(recording.now(), *event))
    recording.end(first, "unknown", "timeout")
    recording.end(recording.begin("c0", "r2", first.asked), "ok", "duplicate all_0_0_0")
    return recording


def steps(page):
    return page.locator(".sequence li:visible p").all_inner_texts()


def test_an_insert_is_shown_with_its_retry_and_the_fault(page):
    page.set_content(story_page(MARKUP, "held", "", MARKUP, retried_insert()))
    page.locator("rect.unknown").click()
    assert steps(page) == [
        f'Client "c0" sends #0 to r1: insert rows={MARKUP}',
        "r1 allocates a block number: partition all, block-0000000000",
        "r1 registers part all_0_0_0",
        "Crash: r1 is killed",
        'Client "c0" does not know the outcome of #0: timeout',
        f'Client "c0" sends #1 to r2: insert rows={MARKUP}',
        "r2 responds to #1: duplicate all_0_0_0",
    ]
    page.select_option("#subject", "other_0_0_0")
    assert steps(page) == ["r2 registers part other_0_0_0"]
    page.locator("text.fault", has_text="r1 crash").click()
    assert page.inner_text("li.chosen p") == "Crash: r1 is killed"


def test_a_failed_run_opens_with_the_steps_to_its_violation(page):
    recording = retried_insert()
    recording.break_property("equal parts", "other_0_0_0 differs")
    page.set_content(story_page("seed 1", "broken", "other_0_0_0 differs", "", recording))
    assert steps(page) == ["r2 registers part other_0_0_0", "Violation: equal parts: other_0_0_0 differs"]


def test_labels_do_not_overlap(page, tmp_path):
    Chsim(tmp_path).records("simulate", "--seed", "3", "--runs", str(tmp_path))
    page.goto((tmp_path / "latest/story.html").as_uri())
    for zoom in ("0", "30"):
        page.fill("#zoom", zoom)
        boxes = page.locator("#lanes g text").evaluate_all(BOXES)
        assert len(boxes) > 10
        for one, other in combinations(boxes, 2):
            assert abs(one["y"] - other["y"]) > 11 or one["right"] <= other["left"] or other["right"] <= one["left"]


def test_the_verify_report_draws_arrows_between_lifelines(page):
    messages = (Step("program", "r1", MARKUP, "request", 1), Step("r1", "coordinator", "commit", "request", 1))
    run = Run("lost-response", 1, Verdict.DUPLICATED, MARKUP, Cause("kind", MARKUP, MARKUP), steps=messages)
    page.set_content(html_page(Report(MARKUP, "current", 1, runs=[run])))
    assert steps(page)[0] == f"Insert 1. program to r1: {MARKUP}"
    assert page.locator(".sequence b").all_inner_texts() == ["program", "r1", "coordinator"]
    lifelines = [box["x"] + box["width"] / 2 for box in page.locator(".sequence b").evaluate_all(BOXES)]
    arrow = page.locator(".sequence .right").evaluate_all(BOXES)[1]
    assert [arrow["left"], arrow["right"]] == pytest.approx(lifelines[1:], abs=1)

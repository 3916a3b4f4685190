"""The simulator's timeline and the verify report in a browser."""

import re
from concurrent.futures import ThreadPoolExecutor
from itertools import combinations

import pytest

from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.reports.story import story_page
from clickhouse_sim.simulation.scenarios.play import play_scenario
from clickhouse_sim.simulation.scenarios.scenario import Scenario
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.report import Cause, Report, Run, Step
from clickhouse_sim.verify.reports.html_report import html_page
from tests.support.chsim import Chsim

pytestmark = pytest.mark.slow

MARKUP = "<!--<script></script><img src=x onerror=fail()>{{data}}"
BOXES = "nodes => nodes.map(node => node.getBoundingClientRect().toJSON())"


RETRY = """A retry
replicas r1 r2
r1 gets the fault lost-response
alice inserts block 1 into r1 -> unknown
bob inserts block 2 into r1
r1 is killed
alice inserts block 1 into r2
"""


def retry_page(failure):
    recording = Recording()
    play_scenario(Scenario.parse(RETRY), lambda line: None, recording, Tape.replaying(()))
    if failure:
        recording.break_property("equal parts", failure)
    return story_page(MARKUP, "broken" if failure else "held", failure, MARKUP, recording)


def open_story(page, tmp_path, failure=""):
    with ThreadPoolExecutor() as thread:  # Playwright occupies this thread's event loop
        (tmp_path / "story.html").write_text(thread.submit(retry_page, failure).result())
    page.goto((tmp_path / "story.html").as_uri())


def listed(page):
    return "\n".join(page.locator("#steps li").all_text_contents())


def steps(page):
    return page.locator(".sequence li:visible p").all_inner_texts()


def test_an_insert_is_shown_with_its_retry_and_the_fault(page, tmp_path):
    open_story(page, tmp_path)
    assert page.inner_text("#summary") == f"No invariant was violated. {MARKUP}"
    page.locator("rect.unknown").dispatch_event("click")
    for text in ("alice asks r1: insert block 1", "Crash: r1 is killed", "r2 answers alice: duplicate"):
        assert text in listed(page)
    assert "bob" not in listed(page)
    page.select_option("#subject", "0_1_1_0")
    assert "r1 commits 0_1_1_0" in page.inner_text("#steps")
    assert "r1 commits 1_0_0_0" not in listed(page)
    page.locator("text.fault", has_text="r1 crash").click()
    assert page.inner_text("#sentence") == "Crash: r1 is killed"


def test_a_failed_run_opens_at_its_violation_and_steps_back_through_its_causes(page, tmp_path):
    open_story(page, tmp_path, "1_0_0_0 differs")
    assert "Violation: equal parts: 1_0_0_0 differs" in page.inner_text("#narration")
    assert page.inner_text("#failure") == "1_0_0_0 differs"
    assert "No invariant was violated" not in page.inner_text("body")
    assert "r1 commits 1_0_0_0" in listed(page)
    assert "r1 commits 0_1_1_0" not in listed(page)
    page.keyboard.press("ArrowLeft")
    assert "1_0_0_0" in page.inner_text("#sentence")


def test_labels_do_not_overlap(page, tmp_path):
    Chsim(tmp_path).records("simulate", "--seed", "3", "--runs", str(tmp_path))
    page.goto((tmp_path / "latest/story.html").as_uri())
    for zoom in ("0", "30"):
        page.fill("#zoom", zoom)
        boxes = page.locator("#lanes g text").evaluate_all(BOXES)
        assert len(boxes) > 10
        for one, other in combinations(boxes, 2):
            assert abs(one["y"] - other["y"]) > 11 or one["right"] <= other["left"] or other["right"] <= one["left"]


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_the_verify_report_has_the_theme_and_fits_a_phone(page, scheme):
    steps = (Step("program", "r1", "INSERT " * 40, "request", 1), Step("r1", "r1", "lost", "fault", 1))
    run = Run("lost-response", 1, Verdict.DUPLICATED, "x" * 300, Cause("kind", "y" * 300, "z"), steps=steps)
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": 375, "height": 700})
    page.set_content(html_page(Report("c" * 300, "current", 1, runs=[run])))
    assert page.evaluate("document.documentElement.scrollWidth") == 375
    for selector in ("body", "h1", "details", "details pre", ".sequence header", ".sequence .fault"):
        style = page.locator(selector).first.evaluate("node => ({...getComputedStyle(node)})")
        is_bright = [max(map(int, re.findall(r"\d+", style[name]))) > 200 for name in ("color", "backgroundColor")]
        assert is_bright == [scheme == "dark", scheme == "light"], selector


def test_the_verify_report_draws_arrows_between_lifelines(page):
    messages = (Step("program", "r1", MARKUP, "request", 1), Step("r1", "coordinator", "commit", "request", 1))
    run = Run("lost-response", 1, Verdict.DUPLICATED, MARKUP, Cause("kind", MARKUP, MARKUP), steps=messages)
    page.set_content(html_page(Report(MARKUP, "current", 1, runs=[run])))
    assert steps(page)[0] == f"Insert 1. program to r1: {MARKUP}"
    assert page.locator(".sequence b").all_inner_texts() == ["program", "r1", "coordinator"]
    lifelines = [box["x"] + box["width"] / 2 for box in page.locator(".sequence b").evaluate_all(BOXES)]
    arrow = page.locator(".sequence .right").evaluate_all(BOXES)[1]
    assert [arrow["left"], arrow["right"]] == pytest.approx(lifelines[1:], abs=1)

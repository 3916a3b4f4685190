"""`chsim play` and its recordings in a browser."""

import signal
import subprocess
import sys
from itertools import combinations

import pytest

from clickhouse_sim.play.runs import free_cluster
from tests.support.chsim import Chsim
from tests.support.paths import ROOT
from tests.support.stories import LESSONS, serving

pytestmark = pytest.mark.slow

MARKUP = "</script><!--<img src=x onerror=fail()>{{data}}"
LAPTOP = {"width": 1280, "height": 640}
BOXES = "nodes => nodes.map(node => node.getBoundingClientRect().toJSON())"


def position(page):
    return int(page.inner_text("#position").split()[1])


def sentences(page):
    return page.locator("#steps li").all_text_contents()


def replica(page, name):
    return page.locator(f".replica[data-key={name}]")


def act(page, button):
    """Press a button, and pause at the step of its action."""
    step = position(page)
    with page.expect_response(lambda response: response.request.method == "POST"):
        button.click()
    page.locator("body:not(.busy)").wait_for()
    page.fill("#slider", str(step + 1))


def downloaded(page, button, path):
    with page.expect_download() as download:
        page.click(button)
    download.value.save_as(path)
    return path


def test_time_is_controlled_by_keys_and_buttons_without_the_server(page):
    page.clock.install()
    with serving(LESSONS["insert"]) as server:
        page.goto(server.url)
    requests = []
    page.on("request", lambda request: requests.append(request.url))
    page.clock.pause_at("2100-01-01")
    last = len(sentences(page)) - 1
    for key, step in [("ArrowRight", 1), ("n", 3), ("n", 4), ("ArrowLeft", 3), ("End", last), ("Home", 0)]:
        page.keyboard.press(key)
        assert position(page) == step
    page.fill("#slider", "4")
    assert "session s2" in page.inner_text(".locks tr.changed")
    picture = page.inner_html("#picture")
    page.click("#next")
    page.click("#next")
    assert "block-0" in page.inner_text(".locks tr.removed")
    assert "GET_PART" in page.inner_text(".log tr.changed")
    page.click("#back")
    page.click("#back")
    assert page.inner_html("#picture") == picture

    page.fill("#slider", "9")
    page.keyboard.press("Space")
    page.clock.run_for(1100)
    assert (position(page), page.inner_text("#play")) == (11, "Pause")
    page.keyboard.press("+")
    page.clock.run_for(1100)
    page.keyboard.press("Space")
    page.clock.run_for(10_000)
    assert (position(page), page.inner_text("#play")) == (13, "Play")
    assert requests == []


def test_act_in_the_past_then_save_and_replay(page, tmp_path):
    with serving(LESSONS["insert"]) as server:
        page.goto(server.url)
        original = sentences(page)
        step = next(step for step, text in enumerate(original) if "r1 gets block number 0" in text)
        page.fill("#slider", str(step))
        act(page, replica(page, "r1").get_by_role("button", name="Kill", exact=True))
        assert "down" in replica(page, "r1").locator("h2").inner_text()
        page.select_option("#target", "r2")
        act(page, page.locator("#repeat"))
        played = sentences(page)
        assert played[: step + 1] == original[: step + 1]
        assert any("the coordinator removes the lock block-0" in text for text in played)
        assert any("r2 answers alice: stored (all_1_1_0)" in text for text in played)

        scenario = downloaded(page, "#save", tmp_path / "saved.txt")
        recording = downloaded(page, "#record", tmp_path / "recording.html")
        page.click("#undo")
        page.click("#undo")
        assert (sentences(page), position(page)) == (original, step)
        page.click("#show-menu")
        page.set_input_files("#open", scenario)
        page.locator("#menu").wait_for(state="hidden")
        assert sentences(page) == played
        page.reload()
        page.locator("#undo:enabled").wait_for()
        assert sentences(page) == played

    assert Chsim(tmp_path).run("simulate", "--scenario", str(scenario), "--runs", str(tmp_path)).returncode == 0
    for file in (recording, tmp_path / "latest/story.html"):
        page.goto(file.as_uri())
        assert sentences(page) == played
        assert page.locator("#client, .actions").count() == 0
        page.keyboard.press("End")
        page.keyboard.press("ArrowLeft")
        assert position(page) == len(played) - 2


def test_every_fault_of_the_menu_runs_and_shows(page):
    with serving(free_cluster(2)) as server:
        page.goto(server.url)
        for label, effect in [
            ("Slow its fetches", "fetches take 30 s"),
            ("Slow its merges", "merges take 30 s"),
            ("Lose its next reply", "armed: lost-response"),
            ("Lose the coordinator's reply", "will lose a reply"),
            ("Cut the link to r2", "cut off from r2"),
            ("Heal the link to r2", "active"),
            ("Expire its session", "no session"),
            ("Cut the link to the coordinator", "cut off from coordinator"),
            ("Kill it and wipe its disk", "down"),
        ]:
            replica(page, "r1").locator("summary").click()
            act(page, replica(page, "r1").get_by_role("button", name=label))
            assert effect in replica(page, "r1").inner_text()
        assert "cut off from r2" not in replica(page, "r1").inner_text()
        act(page, replica(page, "r1").get_by_role("button", name="Start"))
        assert page.inner_text("#sentence") == "r1 starts"


def test_markup_stays_text_and_a_mistake_changes_nothing(page):
    with serving(f"{free_cluster(2).replace('A free cluster', MARKUP)}note: {MARKUP}") as server:
        page.goto(server.url)
        assert page.inner_text("h1") == MARKUP
        assert MARKUP in page.inner_text("#narration")
        page.fill("#sql", f"SELECT {MARKUP}")
        page.keyboard.press("Enter")
        page.locator("#problem", has_text="Syntax error").wait_for()
        assert len(sentences(page)) == 1
        page.fill("#sql", f"SELECT '{MARKUP}'")
        act(page, page.get_by_role("button", name="Run SQL"))
        page.keyboard.press("End")
        assert f"Last answer: r1 answers alice: rows ('{MARKUP}')" in page.inner_text("#narration")
        assert page.is_hidden("#problem")


def test_the_command_lists_the_lessons_and_stops_at_ctrl_c(page):
    command = [sys.executable, "-m", "clickhouse_sim", "play", "--no-browser"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, cwd=ROOT) as process:
        try:
            page.goto(process.stdout.readline().strip())
            assert page.locator("#lessons li").count() == len(LESSONS)
            page.locator("#lessons button").nth(list(LESSONS).index("window")).click()
            page.get_by_role("button", name="duplicated rows at step").click()
            assert "DUPLICATED" in page.inner_text("#narration")
            page.click("#show-menu")
            page.get_by_role("button", name="5 replicas").click()
            replica(page, "r5").wait_for()
            process.send_signal(signal.SIGINT)
            assert "Traceback" not in process.communicate(timeout=60)[1]
        finally:
            process.kill()
    page.click("#insert")
    page.locator("#problem", has_text="does not respond").wait_for()


FIVE_REPLICAS = f"{free_cluster(5)}alice asks r3: INSERT INTO events VALUES (1, 'a')\neverything is done"


@pytest.mark.parametrize("scenario", [FIVE_REPLICAS, *LESSONS.values()], ids=["five", *LESSONS])
def test_the_picture_fits_a_laptop_and_nothing_overlaps(page, scenario):
    page.set_viewport_size(LAPTOP)
    with serving(scenario) as server:
        page.goto(server.url)
    for _ in sentences(page):
        boxes = page.locator(
            "#player > :is(header, nav), #narration, #client, #picture section, .arrow"
        ).evaluate_all(BOXES)
        assert all(box["right"] <= LAPTOP["width"] and box["bottom"] <= LAPTOP["height"] for box in boxes)
        for one, other in combinations(boxes, 2):
            width = min(one["right"], other["right"]) - max(one["left"], other["left"])
            height = min(one["bottom"], other["bottom"]) - max(one["top"], other["top"])
            assert min(width, height) < 1
        assert page.eval_on_selector("#narration", "node => node.scrollHeight <= node.clientHeight")
        page.keyboard.press("ArrowRight")

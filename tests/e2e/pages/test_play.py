"""`chsim play` and its recordings in a browser."""

import signal
import subprocess
import sys
from contextlib import contextmanager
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
    with waiting(page):
        button.click()
    page.fill("#slider", str(step + 1))


@contextmanager
def waiting(page):
    """Wait until the page has drawn the response to the request that the block causes."""
    with page.expect_response(lambda response: response.request.method == "POST"):
        yield
    page.locator("body:not(.busy)").wait_for()


def undo(page):
    with waiting(page):
        page.click("#undo")


def reload(page):
    with waiting(page):
        page.reload()


def run_sql(page, sql):
    """Type a statement, and go to the end of the run."""
    page.fill("#sql", sql)
    with waiting(page):
        page.keyboard.press("Enter")
    assert page.is_hidden("#problem"), page.inner_text("#problem")
    page.press("#slider", "End")


def result(page):
    return [row.locator("th, td").all_text_contents() for row in page.locator("#result tr").all()]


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
        undo(page)
        undo(page)
        assert (sentences(page), position(page)) == (original, step)
        page.click("#show-menu")
        page.set_input_files("#open", scenario)
        page.locator("#menu").wait_for(state="hidden")
        assert sentences(page) == played
        reload(page)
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
        assert result(page)[1] == [MARKUP]
        assert page.is_hidden("#problem")


def test_a_reload_changes_nothing(page):
    with serving(free_cluster(2)) as server:
        page.goto(server.url)
        run_sql(page, "INSERT INTO events VALUES (1, 'a')")
        first = sentences(page), position(page)
        page.select_option("#target", "r2")
        run_sql(page, "SELECT name FROM events")
        second = sentences(page), position(page)
        page.reload(wait_until="domcontentloaded")  # and again before the run is back
        for _ in range(2):
            reload(page)
            page.locator("#undo[aria-disabled=false]").wait_for()
            assert (sentences(page), position(page)) == second
        assert (page.input_value("#target"), page.input_value("#sql")) == ("r2", "SELECT name FROM events")
        undo(page)
        assert (sentences(page), position(page)) == first
        reload(page)
        undo(page)
        assert (len(sentences(page)), page.get_attribute("#undo", "aria-disabled")) == (1, "true")


def test_a_table_of_ones_own_is_drawn_and_checked(page):
    with serving(free_cluster(2)) as server:
        page.goto(server.url)
        create = "CREATE TABLE mine ON CLUSTER default (a UInt8, b String DEFAULT 'x')"
        run_sql(page, f"{create} ENGINE = ReplicatedMergeTree('/mine', '{{replica}}') ORDER BY a")
        assert (page.input_value("#table"), page.inner_text("#coordinator h2")) == ("mine", "Coordinator /mine")
        run_sql(page, "INSERT INTO mine VALUES (1, 'a'); INSERT INTO mine (a) VALUES (2)")
        run_sql(page, "INSERT INTO mine SELECT * FROM mine WHERE a = 1")
        assert page.inner_text("#rows") == "No lost or duplicated rows in mine."
        run_sql(page, "SYSTEM STOP FETCHES")
        page.select_option("#target", "r2")
        run_sql(page, "SET async_insert = 0; INSERT INTO mine VALUES (3, 'c')")
        act(page, page.locator("#repeat"))
        assert "(3, 'c')" in page.inner_text("#sentence")
        page.press("#slider", "End")
        assert "r2 answers alice: duplicate" in page.inner_text("#narration")
        replica(page, "r2").locator("summary").click()
        act(page, replica(page, "r2").get_by_role("button", name="wipe its disk"))
        assert "LOST: the row (3, 'c') of mine" in page.inner_text("#rows")
        assert "rows lost or duplicated" in page.inner_text("#verdict")
        with waiting(page):
            page.select_option("#table", "events")
        assert "/clickhouse/tables/events" in page.inner_text("#coordinator h2")
        assert "insert into mine: (3, 'c')" in page.inner_text("#subject")


def test_sql_is_sent_as_typed_and_its_result_is_a_table(page):
    with serving(free_cluster(2)) as server:
        page.goto(server.url)
        sql = "--\nSELECT 'log-0000000042' AS a, 'x  #y -> done' AS b, arrayMap(x -> x + 1, [1]) AS c, NULL AS d"
        run_sql(page, sql)
        assert result(page) == [list("abcd"), ["log-0000000042", "x  #y -> done", "[2]", "NULL"]]
        assert page.locator("#result td").nth(1).inner_text() == "x  #y -> done"
        assert sql in sentences(page)[1]
        run_sql(page, "SELECT number FROM numbers(1500)")
        assert page.locator("#result tbody tr").count() == 1000
        assert "first 1,000 of 1,500 rows" in page.inner_text("#result")
        act(page, replica(page, "r1").get_by_role("button", name="Kill", exact=True))
        run_sql(page, "SELECT 1")
        assert "the connection is refused" in page.inner_text("#narration")
        assert page.is_hidden("#result")


def test_a_quorum_insert_shows_for_whom_it_waits_and_its_client_waits_too(page):
    insert = "alice begins to ask r1: INSERT INTO events SETTINGS insert_quorum = 2, async_insert = 0 VALUES (1, 'a')"
    with serving(f"{free_cluster(3)}r2 is killed\nr3 is killed\n{insert}\n1 s pass") as server:
        page.goto(server.url)
        page.keyboard.press("End")
        assert "all_0_0_0 is on r1, and waits for 1 of r2, r3." in page.inner_text(".quorums")
        run_sql(page, "SELECT 1")
        requests = [text for text in sentences(page) if "alice" in text]
        assert ["asks" in text for text in requests] == [True, False, True, False]


def test_the_keyboard_alone_keeps_its_focus(page):
    def focused():
        return page.evaluate("document.activeElement.id || document.activeElement.textContent")

    def tab_to(name):
        for _ in range(80):
            if focused().startswith(name):
                return
            page.keyboard.press("Tab")
        raise AssertionError(f"{name} cannot be reached")

    def press(name):
        tab_to(name)
        with waiting(page):
            page.keyboard.press("Enter")

    with serving(None) as server:
        page.goto(server.url)
        press("2 replicas")
        assert focused() == "play"
        press("insert")
        assert focused() == "insert"
        tab_to("sql")
        page.keyboard.type("SELECT name FROM events")
        press("sql")
        assert focused() == "sql"
        press("Kill")
        assert focused() == "Start"
        for leave in (lambda: page.keyboard.press("Escape"), lambda: press("Slow its merges")):
            tab_to("Faults")
            page.keyboard.press("Enter")
            page.keyboard.press("Tab")
            leave()
            assert focused() == "Faults"
        while page.get_attribute("#undo", "aria-disabled") == "false":
            press("undo")
            assert focused() == "undo"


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

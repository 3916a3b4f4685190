"""`chsim play`: the wait for the first picture and for an action, and the size of a recording."""

from __future__ import annotations

import json
import re
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from itertools import count
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import urlsplit

from playwright.sync_api import Browser, Error, Page, sync_playwright

from benchmarks.processes import NotMeasured, Process
from benchmarks.report import Row, compared, in_turns
from benchmarks.source_tree import WORKING_TREE
from clickhouse_sim.play.runs import free_cluster, run_scenario
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.reports.batch import silence
from clickhouse_sim.simulation.reports.story.page import document_page, story_page
from clickhouse_sim.simulation.reports.verdict import Ending
from clickhouse_sim.simulation.scenarios.lessons import lessons
from clickhouse_sim.simulation.scenarios.play import play_scenario
from clickhouse_sim.simulation.scenarios.scenario import Scenario
from clickhouse_sim.simulation.world.tape import Tape

_ROUNDS = 5
_SHORT, _LONG = 200, 2000  # steps
_LEAST_STEPS_PER_INSERT = 10
_EXTRA_SECONDS = 1  # that the first picture may take
_ACTION_TARGET = 2
_MOST_KILOBYTES = 500
_KILOBYTES = "{:,.0f} kB"
_CHROMIUM_OPTIONS = ["--disable-gpu", "--disable-quic", "--disable-background-networking"]
_URL = re.compile(r"^(http://\S+)\n", re.MULTILINE)


def play() -> list[Row]:
    silence()
    runs = {lesson.name: run_scenario(lesson.text) for lesson in lessons()}
    longest = max(runs, key=lambda name: len(runs[name].frames))
    sizes = {name: _kilobytes(document_page(run.document)) for name, run in runs.items()}
    largest = max(sizes, key=lambda name: sizes[name])
    short, long = _scenario(_SHORT), _scenario(_LONG)
    return [
        *_browser_rows(lessons()[0].name, longest),
        _action_row(short),
        compared(f"largest recording: {largest}", sizes[largest], "limit", _MOST_KILOBYTES, _KILOBYTES, False, 1),
        *_growth_rows(short, long),
    ]


@contextmanager
def _served(*arguments: str) -> Iterator[str]:
    """Start `chsim play` and yield its URL."""
    with TemporaryDirectory(prefix="chsim-bench-") as folder:
        log = Path(folder, "log")
        command = [sys.executable, "-m", "clickhouse_sim", "play", *arguments, "--no-browser"]
        process = Process(command, log, WORKING_TREE.environment())
        try:
            process.wait_until(lambda: bool(_URL.search(log.read_text())), "chsim play prints its URL")
            yield _URL.findall(log.read_text())[0]
        finally:
            process.stop()


# --- in a browser --------------------------------------------------------------------------------------------


def _browser_rows(first: str, longest: str) -> list[Row]:
    program = next(filter(None, map(shutil.which, ["chromium", "chromium-browser", "google-chrome"])), None)
    if program is None:
        return [Row("first picture and stepping", "", "Chromium is missing: run scripts/peers chromium")]
    try:
        with sync_playwright() as playwright:
            browser = playwright.chromium.launch(executable_path=program, args=_CHROMIUM_OPTIONS)
            return [_picture_row(browser, first), _picture_row(browser, longest), _stepping_row(browser, longest)]
    except Error as problem:
        raise NotMeasured(f"Chromium failed: {problem.message}") from problem


def _picture_row(browser: Browser, lesson: str) -> Row:
    """The first round is a warm-up."""
    rounds = [(_picture_seconds(browser, lesson), _simulate_seconds(lesson)) for _ in range(_ROUNDS + 1)]
    ours, theirs = map(median, zip(*rounds[1:], strict=True))
    target = round((theirs + _EXTRA_SECONDS) / theirs, 2)
    return compared(f"first picture: {lesson}", ours, "chsim simulate --scenario", theirs, "{:.2f} s", False, target)


def _picture_seconds(browser: Browser, lesson: str) -> float:
    with browser.new_page() as page:
        started = time.perf_counter()
        with _served(lesson) as url:
            _open(page, url)
            return time.perf_counter() - started


def _open(page: Page, url: str) -> None:
    """Return once the picture is painted, which is before the second animation frame."""
    page.goto(url)
    page.locator("#picture .replica").first.wait_for()
    page.evaluate("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")


def _simulate_seconds(lesson: str) -> float:
    with TemporaryDirectory(prefix="chsim-bench-") as runs:
        started = time.perf_counter()
        WORKING_TREE.python("-m", "clickhouse_sim", "simulate", "--scenario", lesson, "--runs", runs)
        return time.perf_counter() - started


def _stepping_row(browser: Browser, lesson: str) -> Row:
    with _served(lesson) as url, browser.new_page() as page:
        _open(page, url)
        requests: list[str] = []
        page.on("request", lambda request: requests.append(request.url))
        slider = page.locator("#slider")
        last = int(slider.get_attribute("max") or 0)
        for key, end in (("ArrowRight", last), ("ArrowLeft", 0)):
            for _ in range(last):
                page.keyboard.press(key)
            if slider.input_value() != str(end):
                raise NotMeasured(f"{key} led to step {slider.input_value()} instead of {end}")
    return compared(f"requests while stepping: {lesson}", len(requests), "key presses", 2 * last, "{}", False, 0)


# --- long runs -----------------------------------------------------------------------------------------------


def _scenario(last_step: int) -> str:
    """Return a scenario of one-row inserts into three replicas in turn, whose last line ends at that step."""
    lines = free_cluster(3).splitlines()
    for row in range(last_step // _LEAST_STEPS_PER_INSERT):
        lines.append(f"alice asks r{row % 3 + 1}: INSERT INTO events VALUES ({row}, 'row {row}')")
    place = _simulate("\n".join(lines)).recorder.frames[last_step].place
    del lines[place.line :]
    if place.is_running:
        lines[-1] = f"until step {last_step}: {lines[-1]}"
    return "\n".join(lines)


def _simulate(scenario: str) -> Recording:
    recording = Recording()
    play_scenario(Scenario.parse(scenario), lambda line: None, recording, Tape.replaying(()))
    return recording


def _action_row(scenario: str) -> Row:
    """Each round has its own title, so the server has cached the run that it acts on, but not the result."""
    titled = (f"Round {number}: {scenario}" for number in count())
    shown = ""

    def open_scenario() -> None:
        nonlocal shown
        shown = next(titled)
        _post(url, "run", scenario=shown)

    def insert() -> None:
        if _post(url, "insert", scenario=shown, step=_SHORT, client="bob", replica="r1")["failure"]:
            raise NotMeasured("the run with the insert failed")

    with _served() as url:
        _, ours, theirs = in_turns([open_scenario, insert, lambda: _simulate(scenario)])
    beside = f"simulating {_SHORT} steps"
    return compared(f"an insert at step {_SHORT}", ours, beside, theirs, "{:.3f} s", False, _ACTION_TARGET)


def _post(url: str, route: str, **request: object) -> Any:
    address = urlsplit(url)
    with closing(HTTPConnection(address.netloc, timeout=60)) as connection:
        connection.request("POST", address.path + route, json.dumps(request), {"Content-Type": "application/json"})
        response = connection.getresponse()
        body = response.read().decode()
    if response.status != 200:
        raise NotMeasured(f"chsim play refused {route}: {body}")
    return json.loads(body)


def _growth_rows(short: str, long: str) -> list[Row]:
    """The second row leaves out the page's scripts and styles, whose constant size lowers the ratio."""
    recordings = _simulate(short), _simulate(long)
    few, many = (len(recording.recorder.frames) for recording in recordings)
    small, large = (_kilobytes(story_page("Inserts", Ending.HELD, "", "", recording)) for recording in recordings)
    empty, beside = _kilobytes(document_page({})), f"{few} steps"
    return [
        compared(f"recording of {many:,} steps", large, beside, small, _KILOBYTES, False, round(many / few, 2)),
        compared("  only its data", large - empty, beside, small - empty, _KILOBYTES, False),
    ]


def _kilobytes(page: str) -> float:
    return len(page.encode()) / 1000

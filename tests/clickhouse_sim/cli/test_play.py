"""The lessons, through `chsim play --record` and `chsim simulate`."""

import queue
import re
import webbrowser

import pytest
from click.testing import CliRunner

from clickhouse_sim.cli.main import main
from clickhouse_sim.play.runs import run_scenario
from clickhouse_sim.play.server import PlayServer
from replica.definition.sql_engine.engine import ENGINE
from tests.support.paths import ROOT
from tests.support.stories import LESSONS, document_in, steps_in


@pytest.fixture(autouse=True)
def _elsewhere(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(ENGINE, "limits", ENGINE.limits)  # the command changes them


def chsim(*arguments):
    return CliRunner().invoke(main, arguments, catch_exceptions=False)


@pytest.mark.parametrize(("number", "name"), list(enumerate(LESSONS, start=1)))
def test_a_lesson_holds_and_has_a_small_recording_with_notes(number, name, tmp_path):
    assert chsim("play", str(number), "--record", "lesson.html").exit_code == 0
    page = (tmp_path / "lesson.html").read_text()
    assert len(page.encode()) < 500_000
    assert sum(len(step["notes"]) for step in steps_in(document_in(page))) == LESSONS[name].count("\nnote") >= 4
    assert f"| {number} | `{name}` |" in (ROOT / "docs/guides/play.md").read_text()


@pytest.mark.parametrize(
    ("name", "premise", "changed"),
    [
        ("lost-reply", "r2: INSERT INTO events VALUES (1, 'login')", "r2: INSERT INTO events VALUES (1, 'other')"),
        ("race", "bob begins to ask", "1 s pass\nbob begins to ask"),
        ("dead-session", "35 s pass", "5 s pass"),
        ("full-pool", "background_pool_size = 1", "background_pool_size = 2"),
        ("catch-up", "alice asks r1: OPTIMIZE TABLE events FINAL -> done\nr1 has the parts all_0_2_1", ""),
        ("window", "window = 2", "window = 3"),
        ("lost-quorum", "alice is answered -> unknown", "alice is answered -> unknown\nr1 starts"),
    ],
)
def test_a_lesson_fails_without_its_premise(name, premise, changed):
    assert premise in LESSONS[name]
    assert run_scenario(LESSONS[name].replace(premise, changed)).verdict.property == "an expectation of the scenario"


def test_the_example_in_the_help_of_simulate_runs_outside_a_checkout():
    (example,) = re.findall(r"chsim (simulate --scenario .*)", chsim("simulate", "--help").output)
    result = chsim(*example.split())
    assert (result.exit_code, "-> duplicate" in result.stdout) == (0, True)


def test_the_page_opens_through_a_private_file_and_sql_has_a_time_limit(monkeypatch, tmp_path):
    opened, seen = queue.Queue(), []

    def serve(server):
        (file,) = tmp_path.iterdir()
        seen.extend([opened.get(timeout=60), file.as_uri(), file.stat().st_mode & 0o777, file.read_text()])

    monkeypatch.setenv("DISPLAY", ":0")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(webbrowser, "open", opened.put)
    monkeypatch.setattr(PlayServer, "serve_forever", serve)
    url = chsim("play").stdout.strip()
    argument, file, mode, redirect = seen
    assert url.startswith("http://127.0.0.1:")
    assert (argument, mode, ENGINE.limits.seconds) == (file, 0o600, 10)
    assert url in redirect
    assert url.split("/")[3] not in argument
    assert list(tmp_path.iterdir()) == []


def test_the_url_is_printed_if_the_home_folder_is_missing(monkeypatch, tmp_path):
    monkeypatch.setenv("DISPLAY", ":0")
    monkeypatch.setenv("HOME", str(tmp_path / "missing"))
    monkeypatch.setattr(PlayServer, "serve_forever", lambda server: None)
    result = chsim("play")
    assert (result.exit_code, result.stdout.startswith("http://127.0.0.1:")) == (0, True)


def test_simulate_names_the_step_of_a_duplicate():
    assert re.search(
        r"Step \d+: DUPLICATED: the row \(1, 'login'\)", chsim("simulate", "--scenario", "window").stderr
    )


def test_a_failed_scenario_is_recorded_with_its_exit_code(tmp_path):
    (tmp_path / "insert").write_text("A file comes before a lesson\nr1 is read-only")
    assert chsim("play", "insert", "--record", "failed.html").exit_code == 1
    assert "line 2" in document_in((tmp_path / "failed.html").read_text())["failure"]


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        ("play lesson-9", "The lessons are: insert, lost-reply"),
        ("play --record a.html", "needs a lesson or a scenario file"),
        ("play own.txt --record own.txt", "would overwrite the scenario"),
        ("play own.txt", "at most 5 replicas"),
        ("simulate --scenario insert --accept", "not a lesson"),
    ],
)
def test_mistakes_end_the_command(arguments, problem, tmp_path):
    (tmp_path / "own.txt").write_text("Title\nreplicas a b c d e f")
    result = chsim(*arguments.split())
    assert (result.exit_code, problem in " ".join(result.stderr.split())) == (2, True)

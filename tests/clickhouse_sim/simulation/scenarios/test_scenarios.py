"""Scripted stories: those that come with the project, and how one is written."""

from __future__ import annotations

from pathlib import Path

import pytest
from click.testing import CliRunner

from clickhouse_sim.cli.main import main
from clickhouse_sim.simulation.model.errors import ScenarioError
from clickhouse_sim.simulation.scenarios.scenario import Scenario
from tests.support.paths import ROOT

STORIES = sorted((ROOT / "scenarios").glob("*.txt"))


def play(story: Path, runs: Path, *options: str) -> tuple[int, str]:
    """Exit code and output of `chsim simulate --scenario`."""
    result = CliRunner().invoke(main, ["simulate", "--scenario", str(story), "--runs", str(runs), *options])
    assert result.exception is None or isinstance(result.exception, SystemExit)
    return result.exit_code, result.output


@pytest.mark.slow
@pytest.mark.parametrize("story", STORIES, ids=lambda path: path.stem)
def test_the_stories_of_the_project_go_as_their_golden_transcripts_say(story: Path, tmp_path: Path) -> None:
    assert story.with_suffix(".golden").exists()
    exit_code, output = play(story, tmp_path)
    assert exit_code == 0, output


def test_an_expectation_that_fails_is_named_with_its_line(tmp_path: Path) -> None:
    story = tmp_path / "wrong.txt"
    story.write_text("A title\nalice inserts block 1 into r1 -> duplicate\n")
    exit_code, output = play(story, tmp_path)
    assert exit_code == 1
    assert "line 2" in output
    assert "it was stored" in output


@pytest.mark.parametrize(
    ("expectation", "but"),
    [
        ("block 1 is not on r1", "r1 has its rows [1, 1, 1, 1] times"),
        ("block 2 is once on r1", "r1 has its rows [0, 0, 0, 0] times"),
        ("r1 has the parts 0_9_9_0", "it has 0_0_0_0 1_0_0_0"),
        ("the queue of r2 has 3 entries", "it has 0"),
        ("r1 is read-only", "it is not"),
    ],
)
def test_each_expectation_can_fail(expectation: str, but: str, tmp_path: Path) -> None:
    story = tmp_path / "wrong.txt"
    story.write_text(f"A title\nalice inserts block 1 into r1\neverything is done\n{expectation}\n")
    exit_code, output = play(story, tmp_path)
    assert exit_code == 1
    assert but in output


def test_another_transcript_than_the_golden_one_fails_until_it_is_accepted(tmp_path: Path) -> None:
    story, golden = tmp_path / "story.txt", tmp_path / "story.golden"
    story.write_text("A title\nalice inserts block 1 into r1\n")
    golden.write_text("A title\n  alice inserts block 2 into r1\n")
    exit_code, output = play(story, tmp_path)
    assert exit_code == 1
    assert "line 2 of" in output
    assert play(story, tmp_path, "--accept")[0] == 0
    assert play(story, tmp_path)[0] == 0


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "empty"),
        ("Title\nr1 explodes", "line 2: 'r1 explodes' is not a valid step"),
        ("Title\nr9 is killed", "line 2: there is no replica r9"),
        ("Title\nalice inserts block 1 into r9", "line 2: there is no replica r9"),
        ("Title\nr1 is killed -> done", "line 2: only a client request can have an outcome"),
        ("Title\nalice inserts block 1 into r1 -> gone", "line 2: 'gone' is not a valid outcome"),
        ("Title\nreplicas r1\nreplicas r2", "line 3: replicas may appear only once"),
    ],
)
def test_what_cannot_be_read_is_refused_with_its_line(text: str, problem: str) -> None:
    with pytest.raises(ScenarioError, match=problem):
        Scenario.parse(text)


def test_files_saved_by_a_windows_editor(tmp_path: Path) -> None:
    story, golden = tmp_path / "story.txt", tmp_path / "story.golden"
    story.write_text("# A comment\nA title\nr1 is killed\n")
    assert play(story, tmp_path, "--accept")[0] == 0
    for file in (story, golden):
        file.write_text(file.read_text("utf-8"), "utf-8-sig", newline="\r\n")
    assert play(story, tmp_path)[0] == 0
    golden.write_text("Un titré\n", "cp1252")
    exit_code, output = play(story, tmp_path)
    assert (exit_code, "story.golden: line 1 is not UTF-8 text" in output) == (2, True)


def test_a_scenario_that_cannot_be_read_is_wrong_usage(tmp_path: Path) -> None:
    story = tmp_path / "wrong.txt"
    story.write_text("Title\nalice asks r1: FROBNICATE TABLE t\n")
    exit_code, output = play(story, tmp_path)
    assert exit_code == 2
    assert "line 2" in output


def test_comments_and_empty_lines_say_nothing() -> None:
    scenario = Scenario.parse("# who\n\nTitle # not part of it\nr1 is killed  # at once\n")
    assert scenario.title == "Title"
    assert [step.kind for step in scenario.steps] == ["crash"]


@pytest.mark.parametrize(
    ("line", "sql", "expected"),
    [
        ("SELECT 'a -> rows (1)', `b #c` # why -> done", "SELECT 'a -> rows (1)', `b #c`", ""),
        ("SELECT ' -> done' -> rows (' -> done')", "SELECT ' -> done'", "rows (' -> done')"),
        ('"SELECT 1 # it\'s\\n+ 1" -> rows (2) # two', "SELECT 1 # it's\n+ 1", "rows (2)"),
    ],
)
def test_quotes_protect_sql(line, sql, expected):
    (step,) = Scenario.parse(f"Title\nalice asks r1: {line}").steps
    assert (step.values["sql"], step.expected) == (sql, expected)


LOSS = "r2 is cut off from r1\nalice inserts block 1 into r1 -> stored\nr1 loses its disk\n"
TWICE = "alice inserts block 1 into r2 with settings deduplicate_insert = 'disable'\n" * 2


@pytest.mark.parametrize(
    ("steps", "exit_code", "said"),
    [
        (LOSS, 1, "Title: rows lost or duplicated\n  LOST: 4 rows of t"),
        (LOSS + "rows are lost", 0, "The scenario expects this."),
        (LOSS + "rows are duplicated", 1, "but none was seen"),
        (TWICE, 1, "`rows are duplicated`"),
        (TWICE + "rows are duplicated", 0, "all invariants held"),
        (TWICE + "rows are duplicated\n" + TWICE.replace("block 1", "block 2"), 1, "DUPLICATED: 8 rows of t"),
        ("alice asks r1: TRUNCATE TABLE t", 0, "The rows of t are not checked"),
        ("until step 99: alice inserts block 1 into r1", 2, "line 3: step 99 is never reached"),
    ],
)
def test_the_exit_code_covers_the_rows(steps, exit_code, said, tmp_path):
    story = tmp_path / "story.txt"
    story.write_text(f"Title\nreplicas r1 r2\n{steps}")
    simulated = play(story, tmp_path)
    assert (simulated[0], said in simulated[1]) == (exit_code, True), simulated[1]
    assert CliRunner().invoke(main, ["play", str(story), "--record", str(tmp_path / "a.html")]).exit_code == exit_code


def test_the_transcript_has_each_answer_once(tmp_path):
    story = tmp_path / "story.txt"
    story.write_text(
        "Title\nalice begins to ask r1: SELECT 7\nbob begins to ask r1: SELECT 8\n1 s pass\nbob is answered"
    )
    output = play(story, tmp_path)[1]
    assert "< alice  SELECT 7  -> rows (7)" in output
    assert output.count("rows (8)") == 1


OWN_TABLE = "table CREATE TABLE t (%s) ENGINE = ReplicatedMergeTree('/clickhouse/tables/{shard}/t', '{replica}') %s"


@pytest.mark.parametrize(
    ("steps", "said"),
    [
        ("alice asks r1: DROP TABLE t\nblock 1 is not on r1", "line 3"),
        ("r1 is killed\nr1 is killed", "line 3"),
        (f"alice inserts block {2**64} into r1", "line 2"),
        ("r1 gets the fault gremlins", "Unknown fault"),
        ("r1 will pause at lunch", "before-commit"),
        (OWN_TABLE % ("k UInt64, v String, x Int8", "ORDER BY k SETTINGS nosuch = 1"), "nosuch"),
    ],
)
def test_a_mistake_in_the_story_is_no_broken_property(steps: str, said: str, tmp_path: Path) -> None:
    story = tmp_path / "wrong.txt"
    story.write_text(f"Title\n{steps}\n")
    exit_code, output = play(story, tmp_path)
    assert exit_code == 2
    assert said in output


@pytest.mark.parametrize(
    ("step", "message"),
    [
        ("alice asks r1: SELECT 'a b' -> rows ('ab')", "but it was rows ('a b')"),
        ("r1 gets the fault read-only", "never reached read-only"),
        ("r1 is at after-commit", "has not paused there"),
    ],
)
def test_wrong_rows_and_unreached_points_fail(step, message, tmp_path):
    (tmp_path / "s.txt").write_text(f"Title\n{step}\n")
    exit_code, output = play(tmp_path / "s.txt", tmp_path)
    assert exit_code == 1
    assert message in output


@pytest.mark.parametrize("path", ["/visits", "/clickhouse/tables/{shard}/{database}/visits", "/a/replicas/log"])
def test_events_are_shown_for_any_path_and_replica_name(path, tmp_path):
    story = tmp_path / "story.txt"
    story.write_text(
        f"""A title
        replicas r1 r2
        table CREATE TABLE visits (id UInt8) ENGINE = ReplicatedMergeTree('{path}', 'of-{{replica}}') ORDER BY id
        table CREATE TABLE others (id UInt8) ENGINE = ReplicatedMergeTree('/others', '{{replica}}') ORDER BY id
        alice asks r1: INSERT INTO visits VALUES (1)
        alice asks r1: INSERT INTO others VALUES (1)
        everything is done"""
    )
    transcript = play(story, tmp_path)[1]
    for event in ("+ r1 commits all_0_0_0", "P r2 now has all_0_0_0", "P In /others: r2 now has all_0_0_0"):
        assert event in transcript
    assert " (  r2            r2 starts queue-0000000000" in (tmp_path / "latest/events.log").read_text()

"""An action at a step keeps the past, happens next, and leaves a scenario that `chsim simulate` repeats."""

import random

import pytest
from click.testing import CliRunner

from clickhouse_sim.cli.main import main
from clickhouse_sim.play import runs
from clickhouse_sim.play.actions import Sender, act, insert_row, repeat_insert, run_sql
from clickhouse_sim.play.runs import free_cluster, run_scenario
from clickhouse_sim.simulation.model.errors import ScenarioError
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.commit_is_atomic import CommitIsAtomic
from clickhouse_sim.simulation.reports.verdict import Ending
from tests.support.paths import ROOT
from tests.support.stories import LESSONS, document_in, lesson, step_with, steps_in, texts

STARTS = [*LESSONS.values(), free_cluster(5), *(path.read_text() for path in sorted(ROOT.glob("scenarios/*.txt")))]
ALICE_R1, ALICE_R2 = Sender("alice", "r1"), Sender("alice", "r2")
FAULTS = [
    "{0} is killed",
    "{0} is cut off from coordinator",
    "{0} reaches coordinator again",
    "the session of {0} expires",
    "{0} gets the fault lost-response",
    "the reply to the next commit of {0} is lost",
    "fetches of {0} take 30 s",
    "merges of {0} take 30 s",
    "alice begins to ask {0}: OPTIMIZE TABLE {1} FINAL",
]


def random_action(rng, run, step):
    replica = rng.choice(run.frames[step].picture.replicas)
    if replica.state == "down":
        return act(run, step, f"{replica.name} starts")
    if rng.random() < 0.3:
        return insert_row(run, step, Sender(f"client{len(run.scenario.steps)}x{step}", replica.name))
    return act(run, step, rng.choice(FAULTS).format(replica.name, run.frames[step].picture.table))


def parts_of(run):
    return [[part.name for part in replica.parts.rows] for replica in run.frames[-1].picture.replicas]


@pytest.mark.sample(4)
@pytest.mark.parametrize("seed", range(100))
def test_random_actions_keep_the_past_and_the_invariants(seed):
    rng = random.Random(seed)
    run = run_scenario(rng.choice(STARTS))
    for _ in range(4):
        step = rng.randrange(len(run.frames))
        future = random_action(rng, run, step)
        assert future.verdict.ending in (Ending.HELD, Ending.WRONG_ROWS), future.verdict
        assert steps_in(future.document)[: step + 1] == steps_in(run.document)[: step + 1]
        assert future.frames[step + 1].place.line == future.scenario.steps[-2].line
        assert future.frames[step + 1].seconds == run.frames[step].seconds
        run = future


def test_an_action_comes_before_the_other_events_of_its_instant():
    run = lesson("insert")
    step = step_with(run, "r2 copies")
    assert run.frames[step + 1].seconds == run.frames[step].seconds
    assert texts(act(run, step, "r1 is killed"))[step + 1] == "Crash: r1 is killed"


def test_simulate_repeats_a_saved_scenario(tmp_path):
    run = lesson("insert")
    run = act(run, step := step_with(run, "r1 gets block number 0"), "r1 is killed")
    run = repeat_insert(run, step + 2, ALICE_R2)
    assert f"until step {step}: alice asks r1: INSERT INTO events VALUES (1, 'login')\n" in run.text
    assert parts_of(run) == [[], ["all_1_1_0"], ["all_1_1_0"]]

    (tmp_path / "saved.txt").write_text(run.text)
    result = CliRunner().invoke(
        main, ["simulate", "--scenario", str(tmp_path / "saved.txt"), "--runs", str(tmp_path)]
    )
    assert result.exit_code == 0, result.output
    assert steps_in(document_in((tmp_path / "latest/story.html").read_text())) == steps_in(run.document)


def test_the_reply_to_a_commit_can_be_lost_while_the_commit_is_on_its_way():
    run = lesson("insert")
    run = act(run, step_with(run, "sends the multi that commits"), "the reply to the next commit of r1 is lost")
    lost = step_with(run, "The reply to a multi is lost")
    assert texts(run)[lost].startswith("r1 commits all_0_0_0")
    assert run.frames[lost].picture.multis[0].state == "reply lost"
    assert parts_of(run) == [["all_0_0_0"]] * 3


def test_a_running_fetch_can_be_slowed_and_fails_if_its_source_dies_meanwhile():
    run = lesson("lost-reply")
    run = act(run, step := step_with(run, "r2 begins to fetch"), "fetches of r2 take 30 s")
    assert 30 < run.frames[step_with(run, "r2 now has all_0_0_0")].seconds < 31
    run = act(run, step_with(run, "Fetches of r2 take 30 s", step), "r1 is killed")
    assert parts_of(run)[1] == []


def test_an_interrupted_request_can_still_be_awaited():
    run = run_scenario(
        "Title\nuntil step 3: alice inserts block 1 into r1\nr2 is killed\nalice is answered -> stored"
    )
    assert (run.verdict.failure_text(), texts(run)[4]) == ("", "Crash: r2 is killed")


def test_declarations_and_past_notes_survive_the_cut():
    run = run_scenario("Title\nalice inserts block 1 into r1\nnote when r1 commits: a\nnote: b\nreplicas r1 r2")
    future = act(run, step_with(run, "r1 commits"), "r2 is killed")
    assert future.scenario.replicas == ("r1", "r2")
    assert [note.text for frame in future.frames for note in frame.notes] == ["a"]


def test_an_insert_fits_the_table_and_can_be_repeated():
    table = "CREATE TABLE `a b` (day Date, `n m` Int64, s Nullable(String), d UInt8 DEFAULT 1)"
    table += " ENGINE = ReplicatedMergeTree ORDER BY day"
    for text in (f"Title\ntable {table}", "Title"):
        run = run_scenario(text)
        for send, answer in ((insert_row, "stored"), (insert_row, "stored"), (repeat_insert, "duplicate")):
            step = len(run.frames) - 1
            run = send(run, step, ALICE_R2)
            assert texts(run)[step_with(run, "r2 answers", step)].startswith(f"r2 answers alice: {answer}")


def sent(run, sql, sender=ALICE_R1):
    return run_sql(run, len(run.frames) - 1, sender, sql)


@pytest.mark.parametrize(
    ("sql", "value"),
    [
        ("SELECT 'a #b -> done'", "a #b -> done"),
        ("SELECT 1 AS `a #b`", "1"),
        ("SELECT $$it's #1$$", "it's #1"),
        ("SELECT arrayMap(x -> x + 1, [1]) -- x -> done", "[2]"),
        ("-- a comment\nSELECT 'a\nb\u2028c' # another", "a\nb\u2028c"),
        ("SELECT 'log-0000000042   ' ", "log-0000000042   "),
        ("SELECT unhex('ff')", "\\xff"),
        ("SELECT 'NULL'", "NULL"),
        ("SELECT NULL", None),
    ],
)
def test_sql_and_its_result_are_exact(sql, value):
    run = sent(run_scenario(free_cluster(2)), sql)
    assert run.scenario.steps[-2].values["sql"] == sql
    assert run.frames[-1].picture.result.rows == (1, ((value,),))
    assert act(run, 1, "r2 is killed").scenario.steps[1].values["sql"] == sql


def test_a_result_has_its_columns_and_counts_the_rows_that_it_leaves_out():
    run = sent(run_scenario(free_cluster(2)), "SELECT number AS `a\tb`, '' FROM numbers(1001)")
    columns, (total, rows) = run.frames[-1].picture.result
    assert (columns, total, len(rows), rows[-1]) == (("a\tb", "''"), 1001, 1000, ("999", ""))
    assert sent(run, "SELECT id FROM events").frames[-1].picture.result == (("id",), (0, ()))
    assert sent(run, "OPTIMIZE TABLE events").frames[-1].picture.result is None


@pytest.mark.parametrize(
    ("fault", "reason"), [("r1 is killed", "the connection is refused"), ("r1 is paused", "no answer from r1")]
)
def test_a_replica_that_does_not_run_answers_no_query(fault, reason):
    run = sent(act(run_scenario(free_cluster(2)), 0, fault), "SELECT 1")
    assert reason in texts(run)[step_with(run, "alice gets no response")]


@pytest.mark.parametrize("client", ["alice", "bob"])
def test_the_last_insert_of_a_script_is_repeated_with_its_settings(client):
    run = sent(
        run_scenario(free_cluster(2)), "INSERT INTO events VALUES (1, 'a'); SET deduplicate_insert = 'disable'"
    )
    script = "CREATE VIEW v AS SELECT 1; SET async_insert = 0; /* new */ INSERT INTO events FORMAT CSV 2,b"
    run = sent(run, script)
    run = repeat_insert(run, len(run.frames) - 1, Sender(client, "r2"))
    assert run.frames[-1].picture.row_check.text.startswith("DUPLICATED: the row (2, 'b')")


def test_a_client_waits_for_its_answer_and_another_does_not():
    run = sent(run_scenario(free_cluster(2)), "INSERT INTO events VALUES (1, 'a')")
    for client, count in (("alice", "1"), ("bob", "0")):
        future = run_sql(run, step_with(run, "gets block number"), Sender(client, "r1"), "SELECT count() FROM events")
        answer = future.frames[step_with(future, f"answers {client} with 1 row")]
        assert answer.picture.result.rows.rows == ((count,),)


def test_a_new_table_is_drawn_and_another_can_be_chosen():
    run = sent(run_scenario(free_cluster(2)), "INSERT INTO events VALUES (1, 'a')")
    run = sent(run, "CREATE TABLE `my t` (p UInt8) ENGINE = ReplicatedMergeTree('/mine', '{replica}') ORDER BY p")
    picture = run.frames[-1].picture
    assert (picture.table, picture.table_choices) == ("`my t`", ("events", "`my t`"))
    assert ([table.path for table in picture.tables], picture.replicas[1].state) == (["/mine"], "no table")
    run = insert_row(run, len(run.frames) - 1, ALICE_R1)
    assert parts_of(run) == [["all_0_0_0"], []]
    run = act(run, len(run.frames) - 1, "r1 loses its disk")
    run = act(run, len(run.frames) - 1, "the picture shows events")
    assert parts_of(run) == [["all_0_0_0"]] * 2
    assert run.frames[-1].picture.row_check.text.startswith("LOST: the row (2) of `my t`")


def test_the_picture_shows_for_whom_a_quorum_waits():
    run = act(run_scenario(free_cluster(3)), 0, "r2 is killed", "r3 is killed")
    insert = "INSERT INTO events SETTINGS insert_quorum = 2, async_insert = 0 VALUES (1, 'a')"
    run = run_sql(run, step_with(run, "r3 is killed"), ALICE_R1, insert)
    assert run.frames[step_with(run, "r1 commits")].picture.tables[0].quorums == (
        ("all_0_0_0", 2, ("r1",), ("r2", "r3")),
    )


def test_a_renamed_table_violates_no_invariant():
    run = run_scenario("Title\nalice asks r2: RENAME TABLE t TO u\nalice inserts block 1 into r1\n5 s pass")
    assert (run.verdict.failure_text(), parts_of(run)[1]) == ("", ["0_0_0_0", "1_0_0_0"])


def test_a_violation_shows_at_its_step_and_ends_the_run(monkeypatch):
    def refuse_commits(self, transaction):
        if any(place[0] == "log" and len(place) == 2 for place, _ in transaction.changes):
            raise PropertyBroken("an invariant", "its evidence")

    monkeypatch.setattr(CommitIsAtomic, "follow", refuse_commits)
    run = run_scenario.__wrapped__(LESSONS["insert"])
    assert run.verdict.failure_text() == "an invariant: its evidence"
    assert texts(run)[-1].startswith("r1 commits all_0_0_0")
    assert texts(run)[-1].endswith("Violation: an invariant: its evidence")
    with pytest.raises(ScenarioError, match="Go back one step"):
        act(run, len(run.frames) - 1, "r1 is killed")

    create = "CREATE TABLE later ON CLUSTER default (id UInt8) ENGINE = ReplicatedMergeTree ORDER BY id"
    run = run_scenario.__wrapped__(f"Title\nalice asks r1: {create}; INSERT INTO later VALUES (1)")
    assert run.verdict.property == "an invariant"


@pytest.mark.parametrize(
    ("step", "line", "problem"),
    [
        (0, "alice begins to ask r1: SELEC 1", "^Syntax error"),
        (0, "r1 is killed\nr2 is killed", "one line"),
        (0, "r9 is killed", "^there is no replica r9"),
        (0, "r1 starts", "r1 is running already"),
        (1, "r1 is killed", "no step 1"),
        (0, "9000 s pass", "at most 2 hours"),
    ],
)
def test_an_action_that_cannot_run_is_refused(step, line, problem):
    with pytest.raises(ScenarioError, match=problem):
        act(run_scenario(free_cluster(2)), step, line)


def test_the_limits_of_replicas_and_steps(monkeypatch):
    with pytest.raises(ScenarioError, match="at most 5 replicas, not 6"):
        run_scenario(free_cluster(6))
    monkeypatch.setattr(runs, "MOST_STEPS", 10)
    with pytest.raises(ScenarioError, match="at most 10 steps"):
        run_scenario.__wrapped__(LESSONS["insert"])

"""The frames of a run, compared with the simulator's state."""

import pytest

from clickhouse_sim.play.runs import run_scenario
from clickhouse_sim.simulation.frames import recorder
from clickhouse_sim.simulation.frames.camera import Camera
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.reports.story import story_page
from clickhouse_sim.simulation.reports.verdict import judge
from clickhouse_sim.simulation.runners.registry import ALL_PLANS
from replica.api.rows import Scan
from replica.protocol.log_entry import LogEntry
from tests.support.stories import LESSONS, document_in, lesson, step_with, steps_in, texts

PATH = "/clickhouse/tables/events"


def system_rows(server, table):
    """Read a system table between two callbacks. These do not wait for anything."""
    with pytest.raises(StopIteration) as done:
        server.scan(Scan("system", table)).send(None)
    return done.value.value.to_pylist()


def state_of(world):
    """Describe the cluster from a copy of the znodes and from the system tables, without the code of the frames."""
    nodes = world.service.processor.tree.nodes()

    def below(folder):
        prefix = f"{PATH}/{folder}/"
        return {path.removeprefix(prefix): node for path, node in sorted(nodes.items()) if path.startswith(prefix)}

    state = {
        "log": [(name, str(LogEntry.parse(node.data.decode()).new_part)) for name, node in below("log").items()],
        "pointers": [int(below("replicas")[f"{name}/log_pointer"].data or 0) for name in world.images],
        "locks": [(name, node.owner) for name, node in below("block_numbers").items() if "/" in name],
        "ids": sorted(node.data.decode() for node in below("deduplication_hashes").values()),
        "fetches": [],
    }
    for name in world.running:
        server = world.life(name).server
        if not server.stored_tables():
            continue
        metrics = {row["metric"]: row["value"] for row in system_rows(server, "metrics")}
        queue = system_rows(server, "replication_queue")
        state[name] = {
            "queue": [(row["node_name"], row["new_part_name"], bool(row["is_currently_executing"])) for row in queue],
            "pools": [
                (metrics[f"Background{pool}PoolTask"], metrics[f"Background{pool}PoolSize"])
                for pool in ("Fetches", "MergesAndMutations")
            ],
            "parts": [row["name"] for row in system_rows(server, "parts") if row["active"]],
            "virtual": [str(part) for part in server.stored_tables()[0].queue.virtual_parts],
        }
        state["fetches"] += [
            (row["source_replica_path"].rpartition("/")[2], name, row["result_part_name"])
            for row in system_rows(server, "replicated_fetches")
        ]
    return state


def state_in(picture):
    (table,) = picture["tables"]
    state = {
        "log": [(row["name"], row["part"]) for row in table["log"]["rows"]],
        "pointers": [replica["pointer"] for replica in table["pointers"]],
        "locks": [(f"{lock['partition']}/{lock['name']}", lock["session"]) for lock in table["locks"]["rows"]],
        "ids": sorted(row["part"] for row in table["ids"]["rows"]),
        "fetches": [(fetch["source"], fetch["target"], fetch["part"]) for fetch in picture["fetches"]],
    }
    for replica in picture["replicas"]:
        if replica["pools"]:
            loaded = [entry for entry in replica["queue"]["rows"] if entry["state"] in ("running", "waiting")]
            state[replica["name"]] = {
                "queue": [(entry["name"], entry["part"], entry["state"] == "running") for entry in loaded],
                "pools": [(pool["used"], pool["size"]) for pool in replica["pools"]],
                "parts": [part["name"] for part in replica["parts"]["rows"] if part["state"] == "active"],
                "virtual": [part["name"] for part in replica["virtual_parts"]["rows"]],
            }
    return state


@pytest.mark.parametrize("name", LESSONS)
def test_every_picture_of_a_lesson_is_the_state_of_the_simulator(name, monkeypatch):
    states, take_picture = [], Camera.picture

    def picture(camera, *arguments):
        states.append(state_of(camera._world))
        return take_picture(camera, *arguments)

    monkeypatch.setattr(Camera, "picture", picture)
    run = run_scenario.__wrapped__(LESSONS[name])
    assert run.verdict.failure_text() == ""
    assert len(states) > 20
    assert [state_in(step["picture"]) for step in steps_in(run.document)] == states


def test_a_multi_is_shown_in_the_words_of_trace_before_and_after_it_arrives():
    run = lesson("insert")
    sent = step_with(run, "r1 sends a multi that checks the block id")
    before, after = (run.frames[number].picture.multis[0] for number in (sent, sent + 1))
    assert (before.title, before.state) == ("multi: check the block id and take a block number", "in flight")
    assert {operation.result for operation in before.operations.rows} == {"no response yet"}
    assert after.state == "applied"
    assert (
        "create block_numbers/all/block- (ephemeral, sequential)",
        "block-0000000000: number 0",
    ) in after.operations.rows


def test_a_waiting_entry_has_its_reason():
    run = lesson("full-pool")
    r2 = run.frames[step_with(run, "r2 begins to fetch 1_2_2_0")].picture.replicas[1]
    assert [(entry.type, entry.state, entry.reason) for entry in r2.queue.rows] == [
        ("MERGE_PARTS", "running", ""),
        ("GET_PART", "running", ""),
        ("MERGE_PARTS", "waiting", "the merge pool is full"),  # each try without a slot moves it to the tail
    ]
    stopped = run_scenario("Title\nalice asks r2: SYSTEM STOP FETCHES\nalice inserts block 1 into r1\n1 s pass")
    assert {entry.reason for entry in stopped.frames[-1].picture.replicas[1].queue.rows} == {
        "replicated fetches are cancelled now"
    }


def test_a_lost_part_is_not_shown_as_fetched_or_intact():
    lines = (
        "replicas r1 r2\nr2 is cut off from r1\nalice inserts block 1 into r1\n1 s pass\nr1 loses its disk\nr1 starts"
    )
    run = run_scenario(f"Title\n{lines}\n600 s pass")
    assert [fetch.is_blocked for fetch in run.frames[step_with(run, "r2 begins to fetch")].picture.fetches] == [True]
    assert "The disk of r1 is wiped" in texts(run)[step_with(run, "LOST")]
    assert "so r1 replaces it with an empty part" in texts(run)[step_with(run, "No replica has 0_0_0_0")]
    assert {part.state for part in run.frames[-1].picture.replicas[0].parts.rows} == {"empty"}


def test_a_request_is_shown_while_its_replica_retries_after_the_clients_timeout():
    run = run_scenario("Title\nr1 is cut off from coordinator\nalice inserts block 1 into r1 -> unknown\n1 s pass")
    assert run.frames[-1].picture.requests == (("alice", "r1", True),)
    assert steps_in(run.document)[-1]["answer"].startswith("alice gets no response from r1")


def test_the_coordinator_is_who_removes_the_lock_of_an_expired_session():
    run = lesson("dead-session")
    step = steps_in(run.document)[step_with(run, "the coordinator removes the lock block-0000000000")]
    assert (step["who"], step["picture"]["multis"]) == ("coordinator", [])


def test_a_lost_reply_does_not_mark_an_earlier_multi():
    run = run_scenario("""Title
        alice asks r1: SYSTEM STOP PULLING REPLICATION LOG
        r2 is killed
        r3 is killed
        alice inserts block 1 into r1 -> stored
        r1 gets no replies to multis
        alice begins to ask r1: CREATE TABLE other (id UInt8) ENGINE = ReplicatedMergeTree('/other', 'r1') ORDER BY id
        1 s pass""")
    (multi,) = run.frames[step_with(run, "The reply to a multi is lost")].picture.multis
    assert (multi.title, multi.state) == ("multi: commit", "applied")


def test_heartbeats_are_not_steps():
    assert texts(run_scenario("Title\n600 s pass"))[1:] == ["The clock has advanced by 600 s."]


def test_a_retry_that_fails_in_the_same_way_is_not_a_step():
    run = run_scenario(
        "Title\nreplicas r1 r2\nr2 is killed\nalice inserts block 1 into r1\nr1 is killed\nr2 starts\n600 s pass"
    )
    failures = [text for text in texts(run) if "r2 fails queue-0000000000" in text]
    assert 0 < len(failures) == len(set(failures))
    assert run.frames[-1].picture.replicas[1].queue.rows[0].error.startswith("No active replica has part")


@pytest.mark.parametrize("plan", ["plain", "ddl", "dedupe", pytest.param("standard", marks=pytest.mark.slow)])
def test_frames_do_not_change_a_run(plan):
    recording = Recording()
    assert judge(5, ALL_PLANS[plan], recording=recording) == judge(5, ALL_PLANS[plan])
    assert len(recording.recorder.frames) > 100


def test_a_run_with_too_many_steps_says_so_and_keeps_its_violation(monkeypatch):
    monkeypatch.setattr(recorder, "MOST_FRAMES", 10)
    recording = Recording()
    judge(5, ALL_PLANS["ddl"], recording=recording)
    recording.break_property("an invariant", "its evidence")
    document = document_in(story_page("seed 5", "broken", "its evidence", "", recording))
    assert (len(document["steps"]), document["omitted"]) == (11, recording.recorder.steps - 11)
    assert steps_in(document)[-1]["alarms"] == [
        {"label": "violation", "text": "Violation: an invariant: its evidence"}
    ]

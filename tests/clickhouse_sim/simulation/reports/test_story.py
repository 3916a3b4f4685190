"""What a run's folder tells: the way to a broken property, what messages mean, what clients learned."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from clickhouse_sim.simulation.harness.client import SimulatedClient
from clickhouse_sim.simulation.harness.operations import Operation, request_text
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.reports.run_folder import write_run
from clickhouse_sim.simulation.reports.story.subjects import path_to
from clickhouse_sim.simulation.reports.verdict import Ending, Verdict
from clickhouse_sim.simulation.world.events import Event, Kind
from clickhouse_sim.simulation.world.fault_state import ClientBehavior
from clickhouse_sim.simulation.world.tape import Tape
from coordinator.clients.local_service import Exchange
from coordinator.core import requests as ask
from coordinator.core.codes import ErrorCode
from coordinator.core.requests import Reply
from replica.api import commands
from replica.api.commands import DropTable
from tests.support.stories import document_in

PART = "/t/replicas/r2/parts/p_1_1_0"


def happened(*what: tuple[Kind, str, str]) -> list[Event]:
    """One event a second."""
    return [Event(kind, who, text, seconds=second) for second, (kind, who, text) in enumerate(what)]


def told(path: list[Event]) -> list[str]:
    return [event.text for event in path]


def test_the_way_is_what_names_the_same_and_its_kin_and_ends_with_what_is_broken() -> None:
    events = happened(
        (Kind.IS_ANSWERED, "c0", "#1 ok: stored p_0_0_0"),
        (Kind.REGISTERS, "r1", "q_7_7_0"),
        (Kind.APPENDS, "r1", "log-0000000001 = MERGE_PARTS p_0_1_1 of p_0_0_0, p_1_1_0"),
        (Kind.VIOLATION, "checker", "a promise: p_0_1_1 is not there"),
    )
    assert told(path_to("p_0_1_1 is not there", events)) == [events[each].text for each in (0, 2, 3)]


def test_where_there_is_too_much_the_nearest_is_kept() -> None:
    many = [(Kind.IS_ANSWERED, "c0", f"#{number} ok: stored p_1_1_0") for number in range(100)]
    merge = (Kind.APPENDS, "r1", "log-0000000001 = MERGE_PARTS p_0_1_1 of p_0_0_0, p_1_1_0")
    way = told(path_to("p_0_1_1 is not there", happened(merge, *many)))
    assert way[0] == merge[2]
    assert way[-1] == "#99 ok: stored p_1_1_0"
    assert len(way) == 60


def test_where_nobody_names_what_the_evidence_names_the_last_events_are_told() -> None:
    events = happened(*[(Kind.REGISTERS, "r1", f"p_{number}_{number}_0") for number in range(30)])
    assert path_to("an id without its entry", events) == events[-20:]
    assert path_to("an id without its entry", []) == []


def test_faults_of_those_who_take_part_belong_to_the_way_and_those_between_them() -> None:
    events = happened(
        (Kind.REGISTERS, "r1", "p_1_1_0"),
        (Kind.LOST_MULTI_REQUESTS, "network", "loses multi replies to r1"),
        (Kind.LOST_MULTI_REQUESTS, "network", "loses multi replies to r3"),
        (Kind.CRASH, "r2", "loses power"),
        (Kind.FINISHES, "r1", "queue-0000000001 = GET_PART p_1_1_0"),
    )
    assert path_to("p_1_1_0 is not there", events) == [events[0], events[1], events[4]]


def test_messages_are_written_with_the_names_of_what_they_hold(tmp_path: Path) -> None:
    recording = Recording()
    recording.hear(Exchange("r1", 1, "request", 7, ask.Delete(PART, 3)))
    recording.hear(Exchange("r1", 1, "reply", 7, Reply(5, ErrorCode.NO_NODE)))
    write_run(tmp_path / "run", "seed 1", (1, "standard"), Tape(1), Verdict(Ending.HELD), recording)
    lines = (tmp_path / "run" / "coordinator.jsonl").read_text().splitlines()
    request, reply = (json.loads(line) for line in lines)
    assert request["message"] == {"record": "Delete", "path": PART, "version": 3}
    assert reply["message"] == {"record": "Reply", "zxid": 5, "error": "NO_NODE", "body": None}


@pytest.mark.parametrize(
    ("verdict", "ending", "failure"),
    [
        (Verdict(Ending.HELD), "all invariants held", ""),
        (Verdict(Ending.BROKEN, "a promise", "not kept"), "invariant violated", "a promise: not kept"),
    ],
)
def test_the_page_has_the_verdict_also_without_steps(verdict, ending, failure, tmp_path):
    write_run(tmp_path / "run", "seed 1", (1, "standard"), Tape(1), verdict, Recording())
    document = document_in((tmp_path / "run" / "story.html").read_text())
    assert (document["ending"], document["failure"], len(document["steps"])) == (ending, failure, 1)


async def test_who_stops_waiting_has_not_been_answered() -> None:
    class Silent:
        async def ask(self, *arguments: object, **more: object) -> bytes:
            await asyncio.sleep(3600)
            return b""

    recording = Recording()
    client = SimulatedClient("c0", Silent(), 60, ClientBehavior(), recording)  # type: ignore[arg-type]
    asking = asyncio.create_task(client.execute("r1", DropTable("default", "t")))
    await asyncio.sleep(1)
    asking.cancel()
    await asyncio.wait([asking])
    (operation,) = recording.operations
    assert operation.outcome == "unknown"


def test_a_fault_that_began_shortly_before_is_on_the_way() -> None:
    events = happened(
        (Kind.CORRUPTION, "r2", "gets spoiled parts, too"),
        (Kind.CORRUPTION, "r3", "gets spoiled parts"),
        (Kind.REGISTERS, "r3", "p_1_1_0"),
    )
    assert told(path_to("p_1_1_0 is not whole", events)) == ["gets spoiled parts", "p_1_1_0"]


@pytest.mark.parametrize(
    ("asked", "text"),
    [
        (
            {"kind": "CreateTable", "columns": [{"name": "k", "type": "UInt64", "codec": ""}], "settings": {}},
            "CREATE TABLE: columns (k UInt64)",
        ),
        ({"kind": "AlterSettings", "settings": {"a": "1", "b": 0}}, "ALTER TABLE: settings (a 1, b 0)"),
        ({"what": "insert", "into": "t", "rows": "(1) … (4)"}, "insert into t: (1) … (4)"),
    ],
)
def test_requests_are_shown_without_nested_quoting(asked: dict[str, object], text: str) -> None:
    assert request_text(Operation(0, "c0", "r1", asked, 0.0)) == text


@pytest.mark.parametrize(
    ("command", "text"),
    [
        (commands.SwitchAction(commands.Action.FETCHES, stop=True), "SYSTEM STOP FETCHES"),
        (commands.SwitchAction(commands.Action.MERGES, stop=False), "SYSTEM START MERGES"),
        (commands.RestartReplica("", "t"), "SYSTEM RESTART REPLICA t"),
        (commands.DropPartition("", "t", "0"), "DROP PARTITION t: partition 0, alter sync 1"),
        (commands.DropPartition("", "t"), "DROP PARTITION ALL t: alter sync 1"),
        (commands.DropPart("", "t", "0_1_1_0", detach=True), "DETACH PART t: part 0_1_1_0, alter sync 1"),
        (commands.AttachPartition("", "t", part="0_1_1_0"), "ATTACH PART t: part 0_1_1_0"),
        (
            commands.ReplacePartition("", "t", "", "u", "0", replace=False),
            "ATTACH PARTITION FROM t: from table u, partition 0, alter sync 1, allow empty source",
        ),
    ],
)
def test_commands_are_named_by_their_sql_keywords(command: commands.Command, text: str) -> None:
    assert request_text(Operation(0, "c0", "r1", json.loads(commands.to_json(command)), 0.0)) == text


def test_a_queued_insert_is_shown_as_a_response() -> None:
    recording = Recording()
    operation = recording.begin("partitions", "r1", {"what": "insert"})
    recording.end(operation, "unknown", "any text", commands.InsertStatus.QUEUED)
    assert [event.text for event in recording.events] == [
        'Client "partitions" sends #0 to r1: insert',
        "r1 responds to #0 (insert): queued for an asynchronous insert, so the rows may or may not be stored later",
    ]

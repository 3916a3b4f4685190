"""The one stream of events, and what the timeline derives from it."""

from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.reports.story.document import story_document
from clickhouse_sim.simulation.scenarios.play import play_scenario
from clickhouse_sim.simulation.scenarios.scenario import Scenario
from clickhouse_sim.simulation.world.events import Kind
from clickhouse_sim.simulation.world.tape import Tape

RETRIES = """Title
replicas r1 r2
r2 is killed
alice inserts block 1 into r1
r1 is killed
r2 starts
60 s pass
r2 loses power"""


def recorded(text):
    recording = Recording()
    play_scenario(Scenario.parse(text), lambda line: None, recording, Tape.replaying(()))
    return recording


def test_no_kind_is_an_alias_of_another():
    assert list(Kind.__members__.values()) == list(Kind)


def test_the_frames_have_exactly_the_events_that_are_steps():
    recording = recorded(RETRIES)
    in_frames = [(number, event) for number, frame in enumerate(recording.recorder.frames) for event in frame.events]
    assert in_frames == [(event.step, event) for event in recording.events if event.is_step]


def test_the_timeline_has_every_attempt_although_retries_are_not_steps():
    recording = recorded(RETRIES)
    starts = [event for event in recording.events if event.kind is Kind.STARTS_ENTRY and event.who == "r2"]
    assert sum(event.is_step for event in starts) == 2
    lanes = {lane["name"]: lane["bars"] for lane in story_document("", "", "", "", recording)["lanes"]}
    attempts = [attempt for bar in lanes["r2 fetches"] for attempt in bar["inner"]]
    assert sorted(begin for begin, _ in attempts) == [event.seconds for event in starts]
    assert len(attempts) > 10
    assert all(end - begin < 1 for begin, end in attempts)
    assert [(bar["label"], bar["to"]) for bar in lanes["r2 fetches"]] == [("0_0_0_0", None), ("1_0_0_0", None)]
    assert [bar["to"] is None for bar in lanes["r2"]] == [False, False]


def test_a_merge_names_its_sources_and_unregisters_nothing_by_its_checks():
    recording = recorded("""Title
        alice inserts block 1 into r1
        alice inserts block 2 into r1
        everything is done
        alice asks r1: OPTIMIZE TABLE t PARTITION 0
        everything is done""")
    (merge,) = (event for event in recording.events if event.kind is Kind.APPENDS)
    assert str(merge).endswith("MERGE_PARTS 0_0_1_1. [0_0_0_0, 0_1_1_0]")
    of_result = [event.kind for event in recording.events if "0_0_1_1" in (*event.parts, *event.sources)]
    assert (of_result.count(Kind.REGISTERS), of_result.count(Kind.UNREGISTERS)) == (3, 0)

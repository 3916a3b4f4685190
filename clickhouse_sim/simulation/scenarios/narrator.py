"""Makes steps of a scenario's own lines: requests and their outcomes, waits, checks and notes."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from clickhouse_sim.simulation.frames.frame import Fault, Note, Place, RowCheck
from clickhouse_sim.simulation.frames.recorder import Script
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.scenarios.expectations import EXPECTATIONS
from clickhouse_sim.simulation.scenarios.faults import ScenarioFaults
from clickhouse_sim.simulation.scenarios.rows import RowLedger
from clickhouse_sim.simulation.scenarios.scenario import Step
from clickhouse_sim.simulation.world.events import Event, Kind
from replica.api.commands import BlockOutcome, InsertStatus
from replica.api.errors import ClickHouseError, NetworkError
from replica.protocol.plurals import counted
from replica.protocol.quoting import abbreviated

Result = BlockOutcome | str | None

REQUESTS = ("insert", "ask", "begin", "begin asking")


class Narrator(Script):
    """`after_step` is called after each step. `rows` checks the scenario's first table."""

    describes_requests = True

    def __init__(
        self,
        recording: Recording,
        cluster: SimulatedCluster,
        rows: RowLedger,
        faults: ScenarioFaults,
        after_step: Callable[[], None],
    ) -> None:
        self.rows = rows
        self._recording = recording
        self._cluster = cluster
        self._faults = faults
        self._after_step = after_step
        self._last_noted = 0

    def faults(self, name: str) -> Iterable[Fault]:
        return self._faults.of_server(name)

    def check_rows(self) -> tuple[RowCheck, list[Event]]:
        return self.rows.check(self._cluster)

    def after_step(self) -> None:
        self._after_step()

    def begin(self, table: str) -> None:
        """Record step 0."""
        self._recording.recorder.begin(self)
        servers = counted(len(self._cluster.replicas), "replica")
        self._say(Kind.OTHER, "", f"The cluster is ready: {servers} with the table {table}.")
        self._recording.recorder.end_step()

    def begin_line(self, step: Step) -> None:
        self.place = Place(step.line, is_running=True)
        if step.kind in REQUESTS:
            client, replica = step.values["who"], step.values["replica"]
            request = step.values.get("sql") or f"insert block {step.values['block']}"
            self._say(Kind.SENDS, client, f"{client} asks {replica}: {abbreviated(request, 300)}")

    def end_line(self, step: Step) -> None:
        """End the step. A line whose effects have no sentence of their own is quoted."""
        self.place = Place(step.line)
        is_described = self._recording.recorder.has_step and step.kind != "lose disk"
        if not is_described and step.kind not in ("note", "answer"):
            self._say(Kind.OTHER, step.values.get("who", ""), _sentence(step))
        self._recording.recorder.end_step()

    def answered(self, step: Step, result: Result | ClickHouseError) -> None:
        client = step.values["who"]
        self._say(Kind.IS_ANSWERED, client, abbreviated(_answer(client, step.values["replica"], result), 600))

    def add_note(self, step: Step) -> bool:
        """Attach a note to the latest step, or to the first one of its kind from the previous note on.

        Return False if there is no such step.
        """
        frames = self._recording.recorder.frames
        number = len(frames) - 1
        if "does" in step.values:
            wanted = step.values["does"], step.values["who"]
            for number in range(self._last_noted, len(frames)):
                happened = [(event.kind.does, event.who) for event in frames[number].events]
                if not frames[number].notes and wanted in happened:
                    break
            else:
                return False
        frames[number].notes += (Note(step.line, step.values["text"]),)
        self._last_noted = number
        return True

    def _say(self, kind: Kind, who: str, text: str) -> None:
        self._recording.recorder.add(Event(kind, who, text))


def outcome_text(result: Result) -> str:
    """Return the outcome of a request as a scenario expects it."""
    if isinstance(result, BlockOutcome):
        parts = ", ".join(part.part_name for part in result.parts if part.part_name)
        return result.status + (f" ({parts})" if parts else "")
    if result is None:
        return "done"
    return f"rows {result}" if result else "no rows"


def _answer(client: str, replica: str, result: Result | ClickHouseError) -> str:
    if isinstance(result, NetworkError):
        return f"{client} gets no response from {replica}, so the outcome is unknown: {result.message}"
    if isinstance(result, ClickHouseError):
        return f"{replica} refuses the request of {client} ({result.name}): {result.message}"
    text = f"{replica} answers {client}: {outcome_text(result)}"
    if isinstance(result, BlockOutcome):
        if failure := result.failure():
            return f"{text}: {failure.message}"
        if result.status is InsertStatus.DUPLICATE:
            return f"{text}. The insert succeeds, but stores nothing."
    return f"{text}."


def _sentence(step: Step) -> str:
    if step.kind in EXPECTATIONS:
        return f"Checked: {step.sentence}."
    match step.kind:
        case "wait" | "run on":
            return f"The clock has advanced by {step.seconds:g} s."
        case "quiet":
            return "Everything is done: all queues are empty."
        case "restart" | "slow":
            return f"{step.sentence[0].upper()}{step.sentence[1:]}."
        case "lose disk":
            return f"The disk of {step.values['who']} is wiped: its parts are gone, though still registered."
        case "expire":
            return f"{step.values['who']} has no connected session that could expire."
    return f"{step.sentence}."

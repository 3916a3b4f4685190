"""Makes steps of a scenario's own lines: requests and their outcomes, waits, checks and notes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from clickhouse_sim.simulation.frames.frame import Fault, Note, Picture, Place, ResultTable
from clickhouse_sim.simulation.frames.recorder import Script
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.scenarios.clients import Answer, Clients, outcome_text
from clickhouse_sim.simulation.scenarios.expectations import EXPECTATIONS
from clickhouse_sim.simulation.scenarios.faults import ScenarioFaults
from clickhouse_sim.simulation.scenarios.results import QueryRows
from clickhouse_sim.simulation.scenarios.rows import RowChecker, table_label
from clickhouse_sim.simulation.scenarios.scenario import REQUESTS, Step
from clickhouse_sim.simulation.world.events import Event, Kind
from replica.api.commands import BlockOutcome, InsertStatus
from replica.api.errors import ClickHouseError, NetworkError
from replica.protocol.plurals import counted
from replica.protocol.quoting import abbreviated

_LONGEST_TEXT = 10_000
_ALARMS = {"lost": Kind.LOSES_ROWS, "duplicated": Kind.DUPLICATES_ROWS}


class Narrator(Script):
    """`after_step` is called after each step."""

    describes_requests = True

    def __init__(
        self,
        recording: Recording,
        cluster: SimulatedCluster,
        rows: RowChecker,
        faults: ScenarioFaults,
        clients: Clients,
        after_step: Callable[[], None],
    ) -> None:
        self.rows = rows
        self._recording = recording
        self._cluster = cluster
        self._faults = faults
        self._clients = clients
        self._result: ResultTable | None = None
        self._after_step = after_step
        self._last_noted = 0

    def faults(self, name: str) -> Iterable[Fault]:
        return self._faults.of_server(name)

    def complete(self, picture: Picture) -> tuple[Picture, list[Event]]:
        alarms = [Event(_ALARMS[alarm.problem], "checker", alarm.text) for alarm in self.rows.check()]
        shown = self._cluster.main_table
        picture = picture._replace(
            row_check=self.rows.summary(shown),
            result=self._result,
            table=table_label(shown),
            table_choices=tuple(map(table_label, dict.fromkeys([*self.rows.replicated, shown]))),
            busy_clients=tuple(sorted({step.values["who"] for step in self._clients.unanswered})),
        )
        return picture, alarms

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
            self._result = None
            client, replica = step.values["who"], step.values["replica"]
            self._say(Kind.SENDS, client, f"{client} asks {replica}: {abbreviated(step.request, _LONGEST_TEXT)}")

    def end_line(self, step: Step) -> None:
        """End the step. A line whose effects have no sentence of their own is quoted."""
        self.place = Place(step.line)
        is_described = self._recording.recorder.has_step and step.kind != "lose disk"
        if not is_described and step.kind not in ("note", "answer"):
            self._say(Kind.OTHER, step.values.get("who", ""), _sentence(step))
        self._recording.recorder.end_step()

    def answered(self, step: Step, answer: Answer) -> None:
        self._result = answer.table() if isinstance(answer, QueryRows) else None
        client = step.values["who"]
        self._say(
            Kind.IS_ANSWERED, client, abbreviated(_answer(client, step.values["replica"], answer), _LONGEST_TEXT)
        )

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


def row_findings(recording: Recording, *, are_expected: bool) -> Iterator[str]:
    """Describe each step of a run that lost or duplicated rows, and the rows that it could not check."""
    ending = " The scenario expects this." if are_expected else ""
    for event in recording.events:
        if event.kind in _ALARMS.values():
            yield f"Step {event.step}: {event.text}{ending}"
    if isinstance(narrator := recording.recorder.script, Narrator):
        for problem in sorted({alarm.problem for alarm in narrator.rows.unexpected}):
            yield f"If the scenario shows this on purpose, add the line `rows are {problem}`."
        yield from narrator.rows.doubts()


def _answer(client: str, replica: str, answer: Answer) -> str:
    if isinstance(answer, NetworkError):
        return f"{client} gets no response from {replica}, so the outcome is unknown: {answer.message}"
    if isinstance(answer, ClickHouseError):
        return f"{replica} refuses the request of {client} ({answer.name}): {answer.message}"
    if isinstance(answer, QueryRows):
        return f"{replica} answers {client} with {counted(len(answer.rows), 'row')}."
    text = f"{replica} answers {client}: {outcome_text(answer)}"
    if isinstance(answer, BlockOutcome):
        if failure := answer.failure():
            return f"{text}: {failure.message}"
        if answer.status is InsertStatus.DUPLICATE:
            return f"{text}. The insert succeeds, but stores nothing."
    return f"{text}."


def _sentence(step: Step) -> str:
    if step.kind in (*EXPECTATIONS, "rows"):
        return f"Checked: {step.sentence}."
    match step.kind:
        case "wait" | "run on":
            return f"The clock has advanced by {step.seconds:g} s."
        case "quiet":
            return "Everything is done: all queues are empty."
        case "restart" | "slow" | "watch":
            return f"{step.sentence[0].upper()}{step.sentence[1:]}."
        case "lose disk":
            return f"The disk of {step.values['who']} is wiped: its parts are gone, though still registered."
        case "expire":
            return f"{step.values['who']} has no connected session that could expire."
    return f"{step.sentence}."

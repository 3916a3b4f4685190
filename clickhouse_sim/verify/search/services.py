"""Say in the report which other services the program used, and why any of them was not faulted."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.traffic import Obstacle
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.program.sources.choice import parse_source
from clickhouse_sim.verify.report import Cause, Report, Service
from clickhouse_sim.verify.search.plan.table import Plan
from clickhouse_sim.verify.search.tasks import Result

_UNFAULTED = "unfaulted-source"
_WITHOUT_RESPONSES = (Obstacle.ENCRYPTED, Obstacle.UNPARSED)
_WITHOUT_RELAY = (Obstacle.CONTAINERS, Obstacle.NO_RELAY)
_WITHOUT_PLACE = (Obstacle.AFTER_FAULT, Obstacle.IRREGULAR, Obstacle.NO_REQUEST, Obstacle.NOT_FIRED)


def check_sources(options: Options, clean: Observation) -> None:
    """Raise BadOptions if the program has done without a source that it could not reach."""
    for text in options.sources:
        if clean.history.traffic.reached.get(text) is False:
            raise BadOptions(f"--source {text} accepts no connection. Start it, or add =refuse to run without it")


def services_of(
    plan: Plan, clean_runs: Collection[Observation], results: Collection[Result], why_unwatched: str
) -> Iterator[Service]:
    """A service counts as faulted only if a fault has fired at it. Its `reason` then concerns error responses."""
    obstacles: dict[str, str] = {}
    unanswered: dict[str, str] = {}
    for traffic in (run.history.traffic for run in clean_runs):
        obstacles |= traffic.services | dict.fromkeys(sorted(traffic.refused), Obstacle.REFUSED)
        unanswered |= dict.fromkeys(traffic.unparsed - traffic.not_http, Obstacle.UNPARSED)
        unanswered |= dict.fromkeys(traffic.encrypted - traffic.not_http, Obstacle.ENCRYPTED)
    usual = set(obstacles)
    for result in results:
        obstacles |= result.services
    faulted = {name for result in results for name in result.faulted_services}
    answering = {name for result in results for name in result.answering_services}
    for name, obstacle in obstacles.items():
        reason = obstacle or unanswered.get(name, "") or why_unwatched
        if not (reason or name in faulted):
            reason = _why_unfaulted(name, plan, results) if name in usual else Obstacle.AFTER_FAULT
        yield Service(name, name in faulted, str(reason), name in answering)


def _why_unfaulted(name: str, plan: Plan, results: Iterable[Result]) -> Obstacle:
    """Take a service that a run without faults has used through the relay."""
    if name not in plan.turns.services:
        return Obstacle.IRREGULAR
    cells = {cell for cell in plan.open_table() if cell.turn and cell.turn.service == name}
    if not cells:
        return Obstacle.NO_REQUEST
    decisions = (decision for result in results for decision in result.decisions)
    has_run = any(not decision.gap and not cells.isdisjoint(decision.cells) for decision in decisions)
    return Obstacle.NOT_FIRED if has_run else Obstacle.NOT_RUN  # the cells that are left are gaps themselves


def service_gaps(options: Options, report: Report) -> Iterator[Cause]:
    """Yield a gap for each service that the program may have used without its faults, unless the user chose that."""
    if report.why_unwatched:
        yield from _unwatched_gaps(options, report.why_unwatched)
    if report.verdict.exit_code == 1:
        return
    has_all_faults = not (options.faults or options.schedule or options.positions or options.statements)
    for service in report.services:
        name, reason = service.address, service.reason
        if reason in _WITHOUT_RESPONSES:
            yield Cause(
                _UNFAULTED,
                f"verify cannot make {name} answer with errors such as 503, because {reason}.",
                f"Point the program at an http:// mock. If the service is not HTTP, say so: --source {name}=tcp.",
            )
        elif reason in _WITHOUT_RELAY or (reason in _WITHOUT_PLACE and has_all_faults):
            yield Cause(
                _UNFAULTED,
                f"{name} was not faulted, because {reason}.",
                f"If its failure cannot lose or repeat rows, say so: --source {name}=off.",
            )


def _unwatched_gaps(options: Options, reason: str) -> Iterator[Cause]:
    yield Cause(
        "unwatched",
        f"verify has protected no file and no server, and has seen and faulted no other service, because {reason}.",
        "If it uses only ClickHouse and files, add --accept unwatched. Otherwise verify it where it can be watched.",
    )
    for text in options.sources:
        if any(source.treatment.is_faulted for source in parse_source(text)):
            why = f"{text} was not faulted, because {reason}."
            yield Cause(_UNFAULTED, why, "Verify the program where it can be watched.")

"""Write what a report says beside its cells: gaps, notes, assumptions, and the services that the program used.

| verify knows                                                  | The report has |
|---------------------------------------------------------------|----------------|
| A sign of a fault in this program, or an untested part of it  | A gap          |
| A fact about this verification that leaves no doubt           | A note         |
| Something that no run can show, for any program               | An assumption  |

The assumptions differ only with the deployment and the options.
`Baseline.gaps` has the gaps of the runs without faults.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator, Sequence

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import long_delay, long_outage_attempts, long_outage_seconds
from clickhouse_sim.verify.history.traffic import Obstacle
from clickhouse_sim.verify.judge.releases import RELEASE_GAP
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.program.sources.choice import parse_source
from clickhouse_sim.verify.report import Cause, Report, Service
from clickhouse_sim.verify.search.plan.table import Plan
from clickhouse_sim.verify.search.tasks import Result
from replica.definition.metadata.releases import OLDEST
from replica.protocol.plurals import counted, listed
from replica.protocol.topology import Topology

ASSUMPTIONS = (
    "a retry comes while ClickHouse remembers the insert (--faults late-retry)",
    "no server loses its disk or power (--faults lost-disk), and no source loses what it has confirmed",
    "a late request ends by the end of its retry (--faults overtaken-request)",
    "other input, other timing and other combinations of faults end like these (--explore)",
    "a loop handles an error alike in every round, so that samples stand for the rest (--exhaustive)",
    "the program's timers fire within the waits of a run (--linger, --outage-seconds)",
    "a program that keeps no progress is never killed (--restart)",
)
"""In order of importance: a short report shows only the first ones."""

_UNFAULTED = "unfaulted-source"
_WITHOUT_RESPONSES = (Obstacle.ENCRYPTED, Obstacle.UNPARSED)
_WITHOUT_RELAY = (Obstacle.CONTAINERS, Obstacle.NO_RELAY)
_WITHOUT_PLACE = (Obstacle.AFTER_FAULT, Obstacle.IRREGULAR, Obstacle.NO_REQUEST, Obstacle.NOT_FIRED)


def assumptions(
    options: Options, topology: Topology, version: str, results: Collection[Result], live_tables: Sequence[str]
) -> Iterator[str]:
    """Yield the deployment, the length of the long faults, the `ASSUMPTIONS`, and what the options add to them."""
    servers = counted(sum(len(shard.replicas) for shard in topology.shards), "server")
    if not (options.against or options.clickhouse_version or RELEASE_GAP in options.accept):
        version = f"{OLDEST} to {version}"
    release = f"ClickHouse {version} {'as configured' if options.against else 'defaults'}"
    if options.deployment != "default":
        release += f"; deployment {options.deployment}"
    routing = f"{options.routing} routing"
    if reason := next((result.no_failover for result in results if result.no_failover), ""):
        routing = f"no failover, because {reason}"
    writer = f"a live writer on {listed(live_tables)}" if live_tables else "no live writer"
    yield f"{release}; {routing}; {servers} in {counted(len(topology.shards), 'shard')}; {writer}"
    if live_tables:
        yield "other clients write rows like the live ones, and retry a failed insert without duplicates (--live)"
    if options.script:
        yield from ASSUMPTIONS[:1]
        yield "no server loses its disk or power (--faults lost-disk)"
        yield "other rows, other timing and combinations of faults end like these (--schema, --explore)"
    else:
        yield from _assumed_of_program(options)
    if options.migration and options.restart is None:
        yield "a failed statement has ended before the file is applied again (--restart)"
    if options.against:
        yield "no server crashes, and no replica exists besides those of --against"
    if options.deployment == "cloud":
        yield "ClickHouse Cloud behaves as documented; its own storage engine did not run"
    if options.tables:
        yield "the tables outside --tables do not matter"


def _assumed_of_program(options: Options) -> Iterator[str]:
    outage = f"{long_outage_attempts(options)} attempts or {long_outage_seconds(options):g} s"
    yield f"no outage lasts over {outage}, and no client timeout is over {long_delay(options):g} s"
    yield from ASSUMPTIONS


def gaps_of_tasks(results: Collection[Result]) -> list[Cause]:
    """Return the gaps that runs with faults have shown for the whole program, each once."""
    gaps = list(dict.fromkeys(gap for result in results for gap in result.gaps))
    if ended_lag := next((result.ended_lag for result in results if result.ended_lag), None):
        gaps.append(ended_lag)
    release_gap = next((result.patience.release_gap for result in results if result.patience.release_gap), None)
    if release_gap and not any(result.is_wrong for result in results):
        gaps.append(release_gap)
    return gaps


def unstated_deployment(clean: Observation) -> Cause | None:
    """Return a gap if a migration that ran on one server reads rows. With more servers, they could be stale."""
    for statement in clean.history.statements:
        if statement.is_copy or statement.has_subquery or (statement.is_read and statement.reads):
            why = (
                f"No file has ON CLUSTER, so verify took one server. On Cloud, {statement.label} could read a "
                "replica that lacks the latest rows."
            )
            remedy = "State what production is: --replicas 1, --deployment cloud or --deployment operator."
            return Cause("unstated-deployment", why, remedy, statement=statement.number)
    return None


def notes_of_baseline(options: Options, clean: Observation) -> Iterator[str]:
    if not (options.against or options.script) and _has_unused_replicas(clean):
        yield (
            "The program writes to no replicated table, so none of its rows can be stale. For one server, use "
            "--replicas 1. For ClickHouse Cloud, which replicates such tables, use --deployment cloud."
        )
    if clean.tables.without_effect:
        yield f"These declarations have no effect: {listed(clean.tables.without_effect)}."


def notes_of_tasks(results: Collection[Result], seconds_for_plan: float) -> Iterator[str]:
    """Yield the notes of the runs with faults.

    `seconds_for_plan` is 0 unless the plan did not fit into the budget.
    """
    yield from dict.fromkeys(note for result in results for note in result.notes)
    if scratch := list(dict.fromkeys(table for result in results for table in result.scratch)):
        yield f"Scratch tables were left behind and not compared: {listed(scratch)}."
    if seconds_for_plan:
        yield f"The whole plan needs about {math.ceil(seconds_for_plan / 60 + 0.5)} min."


def _has_unused_replicas(clean: Observation) -> bool:
    if not clean.has_replicas or clean.topology.configured.has_replicated_default or clean.tables.distributed:
        return False
    has_only_local_inserts = bool(clean.attempts) and not any(attempt.paths for attempt in clean.attempts)
    return has_only_local_inserts or not clean.has_replicated_table


def check_sources(options: Options, clean: Observation) -> None:
    """Raise BadOptions if the program has done without a source that it could not reach."""
    for text in options.sources:
        if clean.history.traffic.reached.get(text) is False:
            raise BadOptions(f"--source {text} accepts no connection. Start it, or add =refuse to run without it")


def services_of(
    plan: Plan, clean_runs: Collection[Observation], results: Collection[Result], why_unwatched: str
) -> Iterator[Service]:
    """Yield each service that the program used, and why it was not faulted, if it was not.

    A service counts as faulted only if a fault has fired at it. Its `reason` then concerns error responses.
    """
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

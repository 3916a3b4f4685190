"""Say what a verdict rests on, and what it leaves open."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from clickhouse_sim.faults.catalog import FAULTS, Fault
from clickhouse_sim.verify.judging.statement_causes import staging_tables
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.report import Report
from clickhouse_sim.verify.run.attempts import Attempt
from clickhouse_sim.verify.run.observation import Observation
from replica.api.commands import Mutate, OptimizeTable, PartitionCommand
from replica.protocol.plurals import counted
from replica.protocol.topology import Topology

EMPTY_PART = "This part has no fault that can fire, so it made only the runs without faults."
NO_SHARING = "that the copies of the program share nothing outside the working directory (--jobs)"
OTHER_PARTS = "the faults of the other parts (--split)"
ONE_SERVER = "that the program stays on one server (see the note)"

_NAMED = 3
_LONG_SECONDS = 10.0
_POWER_LOSS = "power-loss-before-distributed-send"


def notes_on_clean_run(clean: Observation, options: Options) -> Iterator[str]:
    written = {clean.tables.shown(name) for each in clean.attempts for name, _ in each.parts()}
    is_read = {clean.tables.shown(name) for each in clean.history.statements for name in each.reads}
    is_read |= staging_tables(clean)
    for table, each in clean.tables.contents.items():
        if table in written - is_read and not (each.unmerged or each).rows:
            yield f"{table} is empty when the program ends, so the rows that passed through it were not compared."
    yield from _repeated_batches(clean.attempts)
    if declared := clean.tables.without_effect:
        names = ", ".join(declared[:_NAMED]) + f" and {len(declared) - _NAMED} more" * (len(declared) > _NAMED)
        yield f"Declared, but without effect: {names}. No rights or limits were checked, and no broker was contacted."
    for table in clean.tables.keeper_maps:
        yield f"{table} is a KeeperMap table, and its rows were not compared. Use --assert to check them."
    yield from _on_shards(clean, options)


def _on_shards(clean: Observation, options: Options) -> Iterator[str]:
    routes = {route.table: route for each in clean.attempts for route in each.routes}
    if len(clean.trial.topology.shards) == 1:
        for table, route in routes.items():
            yield (
                f"{table} is a Distributed table, and there is one shard, so its sharding key was not used. If "
                "production has several, use --shards or --config."
                + " Inserts are then acknowledged while rows wait in a send queue."
                * (not route.settings.is_foreground)
            )
    elif direct := sorted({each.table for each in clean.attempts if each.statement and not each.routes}):
        yield (
            f"The program writes to {', '.join(direct[:_NAMED])} without a Distributed table. If it chooses the "
            "server of each attempt at random, a retry can reach another shard, which these runs find only by chance."
        )
    for table, each in clean.tables.contents.items():
        if each.scattered_by and each.rows:
            yield (
                f"The sharding key of {each.scattered_by} has a column that is not in the ORDER BY of {table}. "
                "Versions of a row that differ in it reach different shards, where they are never merged."
            )
    if (queued := sum(each.is_queued for each in clean.attempts)) and _POWER_LOSS not in options.faults:
        yield (
            f"{counted(queued, 'insert')} had rows in a send queue when acknowledged. They survive a killed server, "
            f"but not the loss of its disk or, by default, of power (--faults lost-disk,{_POWER_LOSS}). "
            "With distributed_foreground_insert = 1, the shards have the rows first."
        )


def _repeated_batches(attempts: Sequence[Attempt]) -> Iterator[str]:
    """Name the first batch of each table that was stored twice in a row. It may be a retry."""
    previous: dict[str, Attempt] = {}
    notes: dict[str, str] = {}
    for each in attempts:
        if each.deduplicated():
            continue
        first = previous.get(each.table)
        if first and first.block.equals(each.block):
            notes.setdefault(
                each.table,
                f"Inserts {first.number} and {each.number} stored the same rows in {each.table}, although there "
                "was no fault. Both copies count as expected rows, so check that the second is not a retry.",
            )
        previous[each.table] = each
    yield from notes.values()


def notes_on_unjudged(report: Report, *, restart: bool) -> Iterator[str]:
    stopped = [run for run in report.unjudged if run.cause and run.cause.kind == "gave-up"]
    others = [run for run in report.unjudged if run not in stopped]
    if stopped:
        advice = "Restarts did not help." if restart else "Use --restart to judge what a second start leaves."
        yield (
            f"The program stopped with an error in {counted(len(stopped), 'run')}, such as {stopped[0].name}, so "
            f"those tables were not judged. {advice}"
        )
    for kind in dict.fromkeys(run.cause.kind for run in others if run.cause):
        first, *more = (run for run in others if run.cause and run.cause.kind == kind)
        assert first.cause is not None
        rest = f" and {counted(len(more), 'more run')}" * bool(more)
        yield f"Not judged: {first.name}{rest}. {first.cause.explanation}"


def interference_note(event: str) -> str:
    return (
        f"With other jobs running, {event}. All faults were therefore run again, one at a time. Copies of the "
        "program may share a file, a port or a source, or it has a race that shows under load. Keep its files in "
        "CHSIM_STATE_DIR, or omit --jobs."
    )


def jobs_hint(options: Options, runs: int, seconds: float, cpu_seconds: float) -> str:
    """`cpu_seconds` are those of this process, whose jobs share one core."""
    can_help = options.jobs == 1 and runs > 1 and not (options.port or options.native_port)
    if not can_help or seconds < max(_LONG_SECONDS, 2 * cpu_seconds):
        return ""
    return "Most of the time was spent waiting. If copies of the program can run at once, --jobs 4 finishes sooner."


def scratch_note(tables: Sequence[str]) -> str:
    names = ", ".join(tables[:_NAMED]) + f" and {len(tables) - _NAMED} more" * (len(tables) > _NAMED)
    return f"Scratch tables were left behind and not compared: {names}. They do not exist after runs without faults."


def assumptions(options: Options, topology: Topology, version: str, *, fails_over: bool) -> list[str]:
    shards, servers = len(topology.shards), sum(len(each.replicas) for each in topology.shards)
    routing = f"{options.routing} routing over {counted(servers, 'replica')}" + f" in {shards} shards" * (shards > 1)
    return [
        routing if fails_over else ONE_SERVER,
        "a restart after an error" if options.restart else "no restart after an error",
        f"ClickHouse {version} defaults",
    ]


def assumptions_on_ddl(clean: Observation) -> list[str]:
    """In ClickHouse, any replica of a shard may execute such a statement, including one that lags."""
    commands = (command for each in clean.trial.lag.ddl.statements.values() for command in each.commands)
    is_once_per_shard = any(isinstance(each, Mutate | OptimizeTable | PartitionCommand) for each in commands)
    return ["that ALTER and OPTIMIZE with ON CLUSTER run on the program's server for its shard"] * is_once_per_shard


def unfinished_phrase(unjudged: int) -> str:
    return f"the tables after {counted(unjudged, 'run')} that the program did not finish"


def untested(
    options: Options, topology: Topology, faults: Sequence[Fault], *, is_sampled: bool, unjudged: int
) -> list[str]:
    omitted = [name for name, each in FAULTS.items() if each not in faults]
    limit = f"{counted(options.outage_attempts, 'attempt')} or {options.outage_seconds:g} s"
    phrases = {
        OTHER_PARTS: bool(options.split and options.split[1] > 1),
        "other schedules": bool(options.schedule),
        "the other faults": bool(options.faults),
        "other server errors, proxies, late requests and retries, lost disks and a killed program (--faults)": bool(
            omitted and not options.faults
        ),
        "the other statements": bool(options.positions or options.statements),
        "statements outside the sample (--max-positions)": is_sampled,
        "other combinations of faults" if options.explore else "several faults in one run (--explore)": True,
        f"outages and lag longer than {limit}": True,
        unfinished_phrase(unjudged): bool(unjudged),
        "the other tables": bool(options.tables),
        "a shard that is down during a read, which skip_unavailable_shards omits": len(topology.shards) > 1,
        "shards": len(topology.shards) == 1,
    }
    return [phrase for phrase, applies in phrases.items() if applies]

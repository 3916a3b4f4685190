"""What the runs show that no cell can cover. Each such thing is a gap or a stated assumption."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import MOST_FILE_CHANGES, MOST_MUTATED_PARTS
from clickhouse_sim.verify.history.statements import MOST_ISOLATED, MOST_LATE_WRITES
from clickhouse_sim.verify.history.tables import Tables
from clickhouse_sim.verify.history.traffic import MOST_TURNS, MOST_TURNS_OF_A_KIND
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.oracle.comparison import Keys
from clickhouse_sim.verify.oracle.shards import scattered_versions, skipping_read, untested_key
from clickhouse_sim.verify.plan.table import kills_program
from clickhouse_sim.verify.report import Cause
from replica.api.commands import Mutate, RowSource
from replica.api.fault_points import Point
from replica.protocol.plurals import counted

OTHER_WRITER = "other-writer"
"""The kind of a blind spot that is no gap: a source of rows that the backend did not run."""

_NAMED = 3
_WAIT_FOR_ALL = (
    "Before that read, wait for earlier mutations with mutations_sync = 2, and for other writes with SYSTEM SYNC "
    "REPLICA on the server that reads. If a statement is slow, verify with less data."
)
_ORDER_DEPENDENT = re.compile(r"any|argM|groupArray|\w+_value|\w+InFrame|rowNumber|running|neighbor")


def gaps(clean: Observation, again: Tables, options: Options) -> list[Cause]:
    key = None if options.shards or options.clickhouse_config else untested_key(clean, again)
    causes = [key, skipping_read(clean), *scattered_versions(clean)]
    causes += [spot for spot in clean.blind_spots if spot.kind != OTHER_WRITER]
    if clean.exit.has_used_state and clean.exit.is_unwatched and options.restart is not False and not options.faults:
        why = "The program could not be killed between two changes of its files, because inotify cannot follow them."
        causes.append(Cause("not-fired", why, "Use Linux, and raise the limits under fs.inotify."))
    return [cause for cause in causes if cause]


def ended_lag(seen: Observation) -> Cause | None:
    """Return a gap if a read could have been stale, but the backend had to let its replica catch up."""
    statements = seen.history.statements
    for change in (statement for statement in statements if statement.released):
        for read in statements:
            if read is change or (read.ended and read.ended < change.started):
                continue
            for table, missing in read.stale.items():
                if change.released.intersection(missing):
                    why = (
                        f"verify could not keep the replicas behind during {change.label}, so it did not test a "
                        f"stale read of {table} in {read.label}."
                    )
                    return Cause("ended-lag", why, _WAIT_FOR_ALL)
    return None


def warnings(clean: Observation, keys: Keys) -> Iterator[str]:
    """Name the services behind TLS, the tables that have other writers, and those that have a row twice.

    A comparison between runs takes both rows for right.
    """
    for service in sorted(clean.history.traffic.encrypted):
        yield (
            f"{service} uses TLS, so verify cannot make it answer with errors. If it is an HTTPS API, a program that "
            "ignores a 503 still passes: point the program at an http:// mock."
        )
    yield from (f"{spot.explanation} {spot.remedy}" for spot in clean.blind_spots if spot.kind == OTHER_WRITER)
    for table in sorted(clean.tables_written(clean.attempts) & clean.tables.contents.keys() - clean.stated.tables):
        contents = clean.tables.contents[table]
        rows = contents.projected(keys.get(table, contents.columns)).rows
        if copies := rows.total() - len(rows):
            yield (
                f"Without any fault, {table} has {counted(copies, 'duplicate row')}. Duplicates therefore "
                "count as right rows. If they are intended, state the result with --expect or --assert."
            )


def later_statements(clean: Observation, longer: Observation, options: Options) -> Iterator[str]:
    """Name what a daemon sends only in a longer run. With `--linger`, more of a tested shape is expected."""
    statements = longer.history.statements
    count = len(clean.history.statements)
    tested = {statement.shape for statement in statements[:count]} if options.linger else set()
    if later := [statement for statement in statements[count:] if statement.shape not in tested]:
        yield (
            f"No fault hits what the daemon sends after it counts as finished, such as {later[0].text}. "
            "To test that too, set --linger above its longest interval plus any pause after an error."
        )


def assumptions(clean: Observation, options: Options, version: str) -> Iterator[str]:
    """Yield the deployment for which the verdict holds, then what the program's author can act on, then the rest."""
    yield _cluster(clean, options, version)
    yield from _for_author(clean, options)
    if options.deployment != "default":
        yield from _deployment(options)
    if options.against:
        yield from _behind_proxy(clean, options)
    yield from _about_faults(clean, options)
    yield from _about_services(clean, options)
    if kills_program(options, clean):
        yield from _about_kills(clean, options)
    if any(isinstance(command, Mutate) for command in clean.history.commands()):
        yield from _about_mutations(options)
    yield from _about_reads(clean, options)
    if not is_sequential(clean):
        yield "concurrent statements and flushes interleave as they did in these runs"
    yield from _about_tables(clean)


def _cluster(clean: Observation, options: Options, version: str) -> str:
    shards = clean.topology.shards
    servers = counted(sum(len(shard.replicas) for shard in shards), "server")
    release = f"ClickHouse {version} {'as configured' if options.against else 'defaults'}"
    if options.deployment != "default":
        release += f"; deployment {options.deployment}"
    return f"{release}; {options.routing} routing; {servers} in {counted(len(shards), 'shard')}"


def _about_faults(clean: Observation, options: Options) -> Iterator[str]:
    yield "a statement fails once, or throughout an outage (--explore combines faults)"
    yield "rows and tokens contain no measured duration, such as the age of a batch"
    yield "a retry or restart is no faster than here, which matters if it needs a new timestamp"
    yield "if a retry puts the time into a query id or a file name, all retries do"
    yield "the client's timeout is over a second"
    if "overtaken-request" not in options.faults:
        polls = f"{counted(options.outage_attempts, 'poll')} or {options.outage_seconds:g} s"
        yield f"a late request ends by the end of its retry, and within {polls} (--faults overtaken-request)"
    if "lost-disk" not in options.faults and not clean.is_cloud:
        if any(attempt.is_queued for attempt in clean.attempts):
            yield "no server loses its disk or power, even while rows wait in a send queue"
        else:
            yield "no server loses its disk or power"


def _about_kills(clean: Observation, options: Options) -> Iterator[str]:
    yield f"a timer that records progress fires within {options.hang_seconds:g} s (0.6 of --outage-seconds)"
    yield "no kill leaves a file half-written, or comes between file changes before the first write"
    if any(len(statement.file_changes) >= MOST_FILE_CHANGES for statement in clean.history.statements):
        yield f"after a write, kills at the first {MOST_FILE_CHANGES} changes of a file stand for the later ones"
    yield "SIGTERM comes during a statement, or in a pause of 10 ms or more between two (pace the input)"


def _about_mutations(options: Options) -> Iterator[str]:
    yield "all replicas list a new mutation at once, and a table's pending mutations finish together"
    if options.against:
        yield "no mutation is seen half done, or continues after the wait for it has failed"
    else:
        yield f"a mutation seen half done is on a replicated table, with at most {MOST_MUTATED_PARTS} parts"


def _about_reads(clean: Observation, options: Options) -> Iterator[str]:
    reads = [statement.facts for statement in clean.history.statements if statement.reads]
    if reads and clean.has_replicas:
        if options.against:
            yield "a stale replica lacks the latest writes of every table"
        else:
            yield "a stale replica lacks the latest writes of every table or, under the fault lag, one whole write"
            yield f"only inserts overtake such a write; above {MOST_LATE_WRITES} writes, a sample stands for all"
    if functions := sorted({name for read in reads for name in read.functions if _ORDER_DEPENDENT.match(name)}):
        yield f"the order in which rows are read does not matter to {listed(functions)}"


def _about_tables(clean: Observation) -> Iterator[str]:
    if uncompared := [*_emptied_tables(clean), *clean.tables.keeper_maps]:
        yield f"the rows written to {listed(uncompared)} do not matter: an emptied or KeeperMap table is not compared"
    if clean.tables.without_effect:
        yield f"these declarations have no effect: {listed(clean.tables.without_effect)}"


def _emptied_tables(clean: Observation) -> list[str]:
    """Return the tables that got inserts and ended empty, although no statement read or moved their rows."""
    tables = clean.tables
    read = {tables.shown(name) for statement in clean.history.statements for name in statement.reads}
    only_written = clean.tables_written(clean.attempts) - read - clean.staging_tables()
    return [
        name for name, table in tables.contents.items() if name in only_written and not (table.unmerged or table).rows
    ]


def _for_author(clean: Observation, options: Options) -> Iterator[str]:
    if options.tables:
        yield "the tables outside --tables do not matter"
    if options.restart is False:
        yield "nothing starts the program again (--no-restart)"
    elif not kills_program(options, clean):
        yield "the program is started again after an error, but never killed (--restart also tests kills)"
    yield "a retry comes in the same minute, while ClickHouse remembers the insert (see --faults late-retry)"
    copies = (attempt for attempt in clean.attempts if attempt.options.row_source is not RowSource.DATA)
    if any(clean.history.statement_of(attempt).reads for attempt in copies):
        yield "if a retried INSERT … SELECT must be deduplicated, its source does not merge before the retry"
    limit = f"{counted(options.outage_attempts, 'attempt')} or {options.outage_seconds:g} s"
    yield f"no outage or lag lasts longer than {limit} (--outage-attempts, --outage-seconds)"


def _about_services(clean: Observation, options: Options) -> Iterator[str]:
    traffic = clean.history.traffic
    if traffic.services:
        yield "other services keep what they have confirmed, and one copy of the program reads its source"
    if traffic.services and not options.redelivery:
        yield "once all rows are stored, the source delivers no batch again (--redelivery waits for a lease)"
    if any(exchange.left_out for exchange in traffic.between(0, len(clean.history.statements))):
        yield (
            f"between two statements, the first {MOST_TURNS} requests to a service, and the first "
            f"{MOST_TURNS_OF_A_KIND} of a kind, stand for the later ones"
        )


def _deployment(options: Options) -> Iterator[str]:
    if options.deployment == "operator":
        yield "the database default is Replicated, as under the Kubernetes operator"
        return
    yield "ClickHouse Cloud behaves as documented; its own storage engine did not run (docs/reference/deployments.md)"
    if options.routing.startswith("failover"):
        yield "a connection or HTTP session stays on its server until an error (--routing round-robin moves it)"
        yield f"with over {MOST_ISOLATED} reading connections, the first and last that send the same stand for all"
    yield "DDL waits for every server that takes connections, unless it times out or the settings say otherwise"


def deployment_advice(clean: Observation) -> Iterator[str]:
    """Report that replicas added nothing to the verification."""
    topology = clean.topology
    is_local = all("" in table.copies for table in clean.tables.contents.values()) or (
        clean.attempts and not any(attempt.paths for attempt in clean.attempts)
    )
    if (
        clean.has_replicas
        and is_local
        and not (topology.configured.has_replicated_default or clean.tables.distributed)
    ):
        yield (
            "The program writes to no replicated table, so none of its rows can be stale. If it runs on ClickHouse "
            "Cloud, which replicates such tables, use --deployment cloud. For one server, use --replicas 1."
        )


def _behind_proxy(clean: Observation, options: Options) -> Iterator[str]:
    yield "no server crashes, and a statement takes all of its effect or none"
    yield "a late request ends before the program can see it in system.processes"
    if len(options.against) > 1:
        yield "a replica that is awaited executes its whole queue of that table, including mutations"
        if not all(statement.is_http for statement in clean.history.statements):
            yield "a native connection stays on its server until it closes"
    else:
        yield "there is no failover and no stale replica (repeat --against for each replica)"
    if any(contents.unmerged for contents in clean.tables.contents.values()):
        yield "background merges happen as they did in these runs"


def proxy_warnings(clean: Observation) -> Iterator[str]:
    """Name the risks of this program among the cells that need the model."""
    if buffered := next((attempt for attempt in clean.attempts if attempt.is_buffered), None):
        yield f"Inserts into {buffered.table} wait in a Buffer table, where a crash loses them. That was not tested."
    midway = (Point.BETWEEN_PARTITIONS, Point.BETWEEN_TABLE_AND_VIEW)
    if divided := next((attempt for attempt in clean.attempts if attempt.times_at(*midway)), None):
        yield f"Insert {divided.number} can fail after a part of its effect. To test that, verify without --against."
    if awaited := next((attempt for attempt in clean.attempts if attempt.has_quorum), None):
        yield f"Insert {awaited.number} can fail before it has its quorum. To test that, verify without --against."


def is_sequential(clean: Observation) -> bool:
    """Return True if the program waits for each statement and its rows, so that no two can share a flush."""
    is_queued = any(attempt.is_unconfirmed or attempt.is_queued for attempt in clean.attempts)
    return not (is_queued or clean.history.is_concurrent())


def listed(names: Sequence[str]) -> str:
    more = f" and {len(names) - _NAMED} more" if len(names) > _NAMED else ""
    return ", ".join(names[:_NAMED]) + more

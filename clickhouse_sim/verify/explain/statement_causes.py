"""Explain wrong rows from the statements of a run: what was repeated, left out or left on one server."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence, Set
from itertools import takewhile

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.explain.remedies import (
    fresh_copy,
    on_cluster,
    sentences,
    shared_rows,
    start_over,
    subject,
    sync_all,
)
from clickhouse_sim.verify.explain.session_causes import lost_session
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import Hit, Statement
from clickhouse_sim.verify.oracle.deduplication import replicated_engine
from clickhouse_sim.verify.report import Cause
from replica.api.commands import (
    Command,
    CreateTable,
    CreateView,
    DropPartition,
    DropTable,
    MovePartition,
    Mutate,
    RenameTable,
    ReplacePartition,
    RowSource,
)
from replica.api.errors import ReplicaAlreadyExists
from replica.api.fault_points import Point

_ROUTING = "If production has one server, use --replicas 1, and for replicas without failover --routing sticky."


def repeated_statement(seen: Observation, clean: Observation, *, is_changed: bool) -> Cause | None:
    """Find a statement that is not idempotent and was executed twice. `is_changed` means rows with other values."""
    pairs = _executed_twice(seen, clean, is_refilled=False)
    return next(filter(None, (_repeated(seen, *each, is_changed=is_changed) for each in pairs)), None)


def started_over(seen: Observation, clean: Observation) -> Cause | None:
    """Find a job that filled its staging table again after the rows had already reached their table."""
    for first, again in _executed_twice(seen, clean, is_refilled=True):
        if any(isinstance(each, RenameTable) for each in first.commands):
            return Cause(
                "swapped-out-table",
                f"The program started over after {first.label} had been executed. Statement {again.number} therefore "
                "swapped out the rows of the first attempt, not those from before the job.",
                "Drop the swapped-out table after the swap. To keep the old rows, copy them once before the job. "
                "If that table does not matter, name the others with --tables.",
            )
        if cause := _repeated(seen, first, again, is_changed=False):
            return cause
    return None


def updated_own_rows(seen: Observation, clean: Observation, table: str) -> Cause | None:
    """Find an UPDATE whose repetition also reached the rows that the first attempt had inserted after it."""
    deduplicated = {name for attempt in seen.attempts for name, _ in attempt.deduplicated()}
    names = [name for name in deduplicated if seen.tables.shown(name) == table]
    for first, again in _executed_twice(seen, clean, is_refilled=True):
        if any(again.mutates(name) and not again.deletes_from(name) for name in names):
            return Cause(
                "repeated-mutation",
                f"Statement {again.number} repeated {first.label} after the program had inserted its new rows. "
                "The repeated insert was deduplicated, so it did not restore their values.",
                "Exclude the new rows from the UPDATE, for example by their version or load id. If it computes "
                "values from the current ones, also exclude the rows that it has changed.",
            )
    return None


def _executed_twice(
    seen: Observation, clean: Observation, *, is_refilled: bool
) -> Iterator[tuple[Statement, Statement]]:
    """Yield statements with a repetition that only a fault caused. `is_refilled` means with new rows in between."""
    executed = [each for each in seen.history.statements if each.commands and not each.refusal]
    for first in executed:
        if any(isinstance(each, CreateTable) for each in first.commands):
            continue  # CREATE OR REPLACE swaps in a new table each time
        again = next((each for each in executed if each.number > first.number and each.sql == first.sql), None)
        usual = sum(each.shape == first.shape for each in clean.history.statements)
        if again is None or sum(each.shape == first.shape for each in executed) <= usual:
            continue
        between = seen.history.statements[first.number : again.number - 1]
        if _is_refilled(first, between) == is_refilled:
            yield first, again


def _is_refilled(first: Statement, later: Sequence[Statement]) -> bool:
    """Return True if later inserts reached a table of the statement, also through a rename or a partition command."""
    tables = {table for command in first.commands for table in _tables_of(command)}
    for statement in reversed(later):
        for linked in map(_tables_of, reversed(statement.commands)):
            if linked & tables:
                tables |= linked
        if any({attempt.table, name} & tables for attempt in statement.attempts for name, _ in attempt.stored()):
            return True
    return False


def _tables_of(command: Command | None) -> set[str]:
    match command:
        case RenameTable(database, table, other_database, other):
            return {f"{database}.{table}", f"{other_database}.{other}"} | _tables_of(command.then)
        case MovePartition(database, table, other_database, other):
            return {f"{database}.{table}", f"{other_database}.{other}"}
        case ReplacePartition(database, table, other_database, other):
            return {f"{database}.{table}", f"{other_database}.{other}"}
        case Mutate():
            return {f"{command.database}.{command.table}"}
    return set()


def was_emptied_between(seen: Observation, original: Attempt, retry: Attempt) -> bool:
    """Return True if the original's rows and ids may have left the table, so that the retry was rightly stored."""
    return any(
        isinstance(command, DropPartition | MovePartition | DropTable | CreateTable)
        and not (isinstance(command, CreateTable) and command.if_not_exists)
        and f"{command.database}.{command.table}" == original.table
        for each in seen.history.statements[original.statement : retry.statement - 1]
        for command in each.commands
    )


def swapped_between(seen: Observation, original: Attempt, retry: Attempt) -> Cause | None:
    """Find a swap after which the program filled the staging table again without emptying it."""
    for each in reversed(seen.history.statements[original.statement : retry.statement - 1]):
        if any(isinstance(one, DropPartition | DropTable | CreateTable) for one in each.commands):
            return None
        if any(isinstance(one, RenameTable) for one in each.commands):
            why = f"Insert {retry.number} repeated insert {original.number} after {each.label}, so it was added to"
            return Cause(
                "repeated-exchange", f"{why} the rows of the table that had been swapped out.", start_over(seen)
            )
    return None


def _repeated(seen: Observation, first: Statement, again: Statement, *, is_changed: bool) -> Cause | None:
    got = f"although the program got {first.error}" if first.error else "and acknowledged"
    what = f"{subject(first)} was executed, {got}. Statement {again.number} repeated it"
    for command in first.commands:
        if isinstance(command, RenameTable):
            return Cause(
                "repeated-exchange",
                f"{what}, which swapped the tables back.",
                start_over(seen),
            )
        if isinstance(command, Mutate) and is_changed:
            return Cause(
                "repeated-mutation",
                f"{what}, which changed the rows a second time.",
                "Assign values that do not depend on the current ones, or add a condition that the first "
                "execution makes false.",
            )
        if isinstance(command, MovePartition) or (isinstance(command, ReplacePartition) and not command.replace):
            return Cause(
                "repeated-statement",
                f"{what}, which attached the parts a second time.",
                _copy_once(seen, first),
            )
    return None


def _copy_once(seen: Observation, statement: Statement) -> str:
    """REPLACE PARTITION can also be repeated, but removes the other rows of the partition."""
    is_moved = any(isinstance(command, MovePartition) for command in statement.commands)
    return sentences(
        "Copy the rows with INSERT … SELECT … ORDER BY ALL, and an insert_deduplication_token made from the input.",
        "" if seen.has_replicated_table else "Set non_replicated_deduplication_window = 1000 on the target.",
        fresh_copy(seen),
        "Then drop the source's partition." if is_moved else "",
    )


def interrupted_create(seen: Observation) -> Cause | None:
    """Find a CREATE that failed while it inserted rows, and left a table that kept its retry from inserting them."""
    for hit in (candidate for candidate in seen.hits if candidate.attempt and not candidate.statement.is_insert):
        retries = [later for later in seen.history.repetitions(hit.statement) if later.repeats(hit.statement)]
        if not (hit.statement.error and retries) or any(retry.attempts for retry in retries):
            continue
        if not retries[-1].error:
            effect = "left a table without all of its rows, so IF NOT EXISTS skipped the retry"
        elif retries[-1].error == ReplicaAlreadyExists.name:
            effect = (
                "left a table _tmp_replace_… with the same ZooKeeper path, so the retry fails until it is dropped"
            )
        else:
            continue
        return Cause(
            "interrupted-create",
            f"{subject(hit.statement)} failed while it inserted rows. It {effect}.",
            "Create the table empty, and fill it with a separate INSERT … SELECT that has ORDER BY ALL and an "
            "insert_deduplication_token.",
        )
    return None


def repeated_update(seen: Observation) -> Cause | None:
    """Find a stored insert whose retry was computed from the table that already had it."""
    for hit in seen.hits:
        if not (hit.attempt and hit.attempt.times_at(Point.AFTER_COMMIT)):
            continue
        retry = next((each for each in seen.history.repetitions(hit.statement) if not each.error), None)
        between = seen.history.statements[hit.statement.number : retry.number] if retry else []
        if retry and any(attempt.stored() for attempt in retry.attempts) and any(each.reads for each in between):
            return Cause(
                "repeated-update",
                f"Insert {hit.attempt.number} was stored. The program then read its result and computed "
                f"{retry.label} from it, so the update was applied twice.",
                "Give the update an insert_deduplication_token that is made from its input, and keep it on retries.",
            )
    return None


def restamped_retry(seen: Observation, clean: Observation, tables: Set[str]) -> Cause | None:
    """Find a retry with a new timestamp, where a merge or a later mutation can act on it."""
    acknowledged = [attempt for attempt in seen.attempts if not attempt.error]
    for hit in seen.hits if len(acknowledged) == len(clean.attempts) else ():
        first, position = hit.attempt, hit.injection.position
        if not (first and position) or (table := seen.tables.shown(first.table)) not in tables:
            continue
        retry, usual = acknowledged[position - 1], clean.attempts[position - 1]
        changed, varying = (
            {name for name, values in first.values.items() if values != other.values.get(name)}
            for other in (retry, usual)
        )
        later = seen.history.statements[retry.statement :]
        user = next((statement.label for statement in later if statement.mutates(first.table)), "")
        if not user and (contents := seen.tables.contents.get(table)) and contents.unmerged:
            user = f"the engine of {table}"
        if user and changed and changed <= varying < set(first.values):
            columns = ", ".join(f"`{name}`" for name in sorted(changed))
            return Cause(
                "changed-value",
                f"The retry of {hit.place} has another value in {columns}, which can change what {user} keeps.",
                f"Send {columns} with each row, with a value that retries and restarts keep, such as one from the "
                "input. A token alone does not help.",
            )
    return None


def abandoned_statement(seen: Observation, hit: Hit) -> Cause | None:
    """Explain a statement that failed and was not repeated with the same effect."""
    statement, retries = hit.statement, seen.history.repetitions(hit.statement)
    if hit.attempt:
        is_select = hit.attempt.options.row_source is not RowSource.DATA
        if not (is_select or statement.is_noticed) and retries and retries[0].outcome == "OK, no rows":
            return Cause(
                "empty-retry",
                f"The retry of {hit.place} had no rows. The first attempt may have used up an iterator or a stream.",
                "Keep the batch in memory, or rewind its source, so that every attempt sends the same rows.",
            )
        retries = [
            retry
            for retry in retries
            if any(map(hit.attempt.has_rows_of, retry.attempts)) or (is_select and retry.sql == statement.sql)
        ]
    elif not statement.is_read:
        retries = [each for each in retries if each.sql == statement.sql]
    if not statement.error or not all(each.error for each in retries):
        return None
    failed = [sent for sent in seen.history.statements if sent.fault == statement.fault]
    if hit.injection.fault.effect is Effect.KILL_AFTER_WAIT and all(sent.repeats(statement) for sent in failed):
        return None  # it was still trying when it was killed
    if len(failed) > 1 and (hit.injection.fault.lasts or retries):
        return _dropped_in_outage(seen, hit, failed)
    if hit.attempt:
        return None
    why = f"The program got {statement.error} for {hit.place} and continued without its result."
    if statement.is_swap:
        if last := _undoing_rename(seen, statement):
            why = (
                f"{subject(statement)} was executed, although the program got {statement.error}. The program then "
                f"undid the swap by renaming the tables, ending with statement {last.number}."
            )
        return Cause("ignored-error", why, start_over(seen))
    repeatable = (
        "" if statement.is_read else " A failed statement may have been executed, so it must be safe to repeat."
    )
    return Cause("ignored-error", why, f"Retry the statement until it succeeds.{repeatable}")


def _dropped_in_outage(seen: Observation, hit: Hit, failed: list[Statement]) -> Cause:
    """Name what the program gave up on. An outage can begin at an optional read, such as a client's handshake."""
    place = hit.place
    if hit.statement.is_read and not hit.statement.sees_data:
        others = (sent for sent in failed if sent.shape != hit.statement.shape)
        place = next((sent.label for sent in others if not _succeeds_later(seen, sent)), place)
    remedy = "Retry until it succeeds. A limit on attempts must end the program with an error."
    if seen.conditions.is_concurrent:
        remedy += " Check the result of every thread or task."
    why = f"The program continued without {place} during an outage, in which {len(failed)} statements failed."
    return Cause("dropped-in-outage", why, remedy)


def _succeeds_later(seen: Observation, failed: Statement) -> bool:
    for retry in seen.history.repetitions(failed):
        has_its_rows = all(any(map(attempt.has_rows_of, retry.attempts)) for attempt in failed.attempts)
        if retry.sql == failed.sql and has_its_rows and not retry.error:
            return True
    return False


def _undoing_rename(seen: Observation, swap: Statement) -> Statement | None:
    """Return the later rename after which a table that the swap had moved has its own name again."""
    origins: dict[str, str] = {}  # of the table that now has each name
    moved: set[str] = set()
    for statement in seen.history.statements[swap.number - 1 :]:
        for command in () if statement.refusal else statement.commands:
            if isinstance(command, RenameTable):
                _follow(command, origins)
        if statement is swap:
            moved = set(origins.values())
        elif any(origins.get(name) == name for name in moved):
            return statement
    return None


def _follow(rename: RenameTable, origins: dict[str, str]) -> None:
    source, target = f"{rename.database}.{rename.table}", f"{rename.to_database}.{rename.to_table}"
    arriving = origins.pop(source, source)
    if rename.exchange:
        origins[source] = origins.get(target, target)
    origins[target] = arriving
    if rename.then:
        _follow(rename.then, origins)


def left_behind(seen: Observation) -> Cause | None:
    """Find a server that lacked something other than the entries of a replication log."""
    return _late_ddl(seen) or _local_table(seen) or _local_view(seen) or lost_session(seen, only_tables=True)


def _local_view(seen: Observation) -> Cause | None:
    statements = seen.history.statements
    for each in statements:
        is_local = not each.is_distributed_ddl and any(isinstance(one, CreateView) for one in each.commands)
        for later in statements[each.number :] if is_local else ():
            if later.attempts and later.replica != each.replica:
                return Cause(
                    "local-view",
                    f"{subject(later)} ran on {later.replica}, but {each.label} had created the materialized view "
                    f"only on {each.replica}. A view sees only the inserts that its own server receives.",
                    "Create the view and its target with ON CLUSTER.",
                )
    return None


def _late_ddl(seen: Observation) -> Cause | None:
    for hit in (each for each in seen.hits if each.injection.fault.effect is Effect.DELAY_DDL):
        following = seen.history.statements[hit.statement.number :]
        for each in takewhile(lambda each: not each.is_distributed_ddl, following):
            if each.replica != hit.statement.replica:
                why = f"{subject(each)} ran on {each.replica} before that server had executed {hit.place}."
                if hit.statement.is_logged_ddl:
                    return Cause(
                        "late-ddl",
                        f"{why} The other replicas of a database execute DDL in the background.",
                        "Let DDL wait for all servers, and fail on a timeout. After an error, begin with DDL in that "
                        "database, such as CREATE OR REPLACE of the staging table: each server executes it in order.",
                    )
                return Cause(
                    "late-ddl",
                    f"{why} After a timeout, ON CLUSTER continues in the background.",
                    "After an error, begin with a statement that has ON CLUSTER, such as CREATE OR REPLACE of the "
                    "staging table: each server executes these in order. Let it fail on a timeout.",
                )
    return None


def _local_table(seen: Observation) -> Cause | None:
    """Find rows in a non-replicated table that the program left behind on a server."""
    statements = seen.history.statements
    for attempt in seen.attempts:
        is_local = attempt.stored() and not attempt.error and not attempt.paths
        for later in statements[attempt.statement :] if is_local else ():
            is_volatile = (Point.AFTER_COMMIT, "") not in attempt.points  # a Memory table
            is_killed = any(
                hit.statement is later and hit.injection.fault.effect is Effect.KILL_REPLICA for hit in seen.hits
            )
            if later.replica != attempt.replica or (is_volatile and is_killed):
                what = (
                    f"continued on {later.replica}. {_ROUTING}"
                    if later.replica != attempt.replica
                    else "continued after its crash."
                )
                return Cause(
                    "local-table",
                    f"Only {attempt.replica} had the rows of insert {attempt.number} in {attempt.table}, which is "
                    f"not replicated, and the program {what}",
                    shared_rows(seen, attempt.table),
                )
    return None


def unreplicated_source(seen: Observation, clean: Observation) -> Cause | None:
    """Find a read of a table that the schema or the setup filled on another server only."""
    usual = {(statement.replica, name) for statement in clean.history.statements for name in statement.reads}
    sources = {name for _, name in usual} - clean.tables_written(clean.attempts)
    for reader in seen.history.statements if len(seen.topology.shards) == 1 else ():
        for name in sorted(reader.reads & sources & clean.tables.contents.keys()):
            is_on_one_server = 1 in clean.tables.contents[name].copies.get("", Counter()).values()
            if is_on_one_server and len(reader.servers) == 1 and (reader.replica, name) not in usual:
                why = f"{subject(reader)} read {name} on {reader.replica}. It is not replicated, and its rows are"
                remedy = f"Give {name} {replicated_engine(seen)}."
                return Cause("local-table", f"{why} on another server. {_ROUTING}", remedy)
    return None


def missed_local_write(seen: Observation) -> Cause | None:
    """Find a read of a dictionary or local table on a server that an earlier reload or insert did not reach."""
    statements = seen.history.statements
    for reader, table, server, engine in _local_reads(seen):
        for writer in reversed(statements[: reader.number - 1]):
            reached = {on for name, on in writer.reloads if name in (table, "") and engine == "Dictionary"}
            reached |= {each.replica for each in writer.attempts if table in dict(each.parts())}
            if server in reached and engine == "Dictionary":
                break  # a reload replaces all rows
            is_repeated = any(
                each.replica == server and each.sql == writer.sql
                for each in statements[writer.number : reader.number - 1]
            )
            if reached and server not in reached and not is_repeated:
                why = (
                    f"{subject(reader)} read {table} on {server}, but {writer.label} had reached only "
                    f"{', '.join(sorted(reached))}. Each server has its own rows of a {_kind(engine)}."
                )
                return Cause("local-state", why, _local_remedy(seen, table, engine))
    return None


def changed_rows(seen: Observation, changed: str) -> Cause:
    """Describe wrong values in a table whose cause is not established, and name a read of server-local state."""
    why = f"{changed} has the right number of rows, but some have other values than without the fault."
    for reader, table, server, engine in _local_reads(seen):
        read = (
            f"{subject(reader)} read the {_kind(engine)} {table} on {server}, whose rows may differ between servers"
        )
        return Cause("changed-rows", f"{why} {read} and after a restart.", _local_remedy(seen, table, engine))
    remedy = (
        "Retry with the same values, and take any version from the input, so that a retry cannot replace a later "
        "update. If the columns that differ do not matter, name the others with --key."
    )
    return Cause("changed-rows", why, remedy)


def _local_reads(seen: Observation) -> Iterator[tuple[Statement, str, str, str]]:
    """Yield the statement, table, server and engine of each read from the first fault to the last write."""
    statements, hits = seen.history.statements, seen.hits
    last = max((each.number for each in statements if not each.is_read), default=0)
    for each in statements[hits[0].statement.number - 1 if hits else 0 : last]:
        for (table, server), engine in each.local_reads.items():
            yield each, table, server, engine


def _kind(engine: str) -> str:
    return "dictionary" if engine == "Dictionary" else f"{engine} table"


def _local_remedy(seen: Observation, table: str, engine: str) -> str:
    if engine == "Dictionary":
        return (
            f"After writing to its source, run {sync_all(seen, 'SOURCE')}, and then SYSTEM RELOAD DICTIONARY"
            f"{on_cluster(seen)} {table}."
        )
    return shared_rows(seen, table)

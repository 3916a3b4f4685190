"""Explain wrong rows from the statements of a run: what was read too early, repeated or left out."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence, Set
from itertools import takewhile

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.explain.remedies import (
    fresh_copy,
    fresh_read,
    fresh_subquery,
    on_cluster,
    sentences,
    shared_rows,
    start_over,
    sync_all,
)
from clickhouse_sim.verify.explain.session_causes import lost_session
from clickhouse_sim.verify.explain.shard_causes import overtaken_rows
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import Hit, Statement, is_detach
from clickhouse_sim.verify.oracle.deduplication import TOKEN_AFTER_DELETE, replicated_engine
from clickhouse_sim.verify.report import Cause
from replica.api.commands import (
    AlterTable,
    Command,
    CreateTable,
    CreateView,
    DropPartition,
    DropTable,
    KillMutation,
    MovePartition,
    Mutate,
    RenameTable,
    ReplacePartition,
    RowSource,
)
from replica.api.errors import ReplicaAlreadyExists
from replica.api.fault_points import Point

_ROUTING = "Only --routing sticky keeps the program on one server."
_REPEAT_MUTATION = (
    "Make sure that a second execution of the mutation changes nothing. Then retry it until it succeeds with "
    "mutations_sync = 2 (lightweight_deletes_sync for DELETE FROM), without checking its effect or killing it."
)


def stale_cause(seen: Observation) -> Cause:
    """Explain a run that has the right rows when it is repeated without lag."""
    if queued := overtaken_rows(seen):
        return queued
    statements = seen.history.statements
    kills = [statement for statement in statements if isinstance(statement.last_command, KillMutation)]
    if kills and seen.conditions.mutated_part:
        why = f"{_first(kills[0])} ended an unfinished mutation. The parts that it had changed stay changed."
        return Cause("unfinished-mutation", why, _REPEAT_MUTATION)
    # Reads that the program repeated were polls, so begin with the statements that used stale rows directly.
    for each in sorted(statements, key=lambda each: (not each.has_subquery, each.is_read, -each.number)):
        if each.has_subquery and (each.stale or not _is_awaited(each)):
            return _stale_subquery(seen, each)
        for table, writes in each.stale.items():
            return _stale_read(seen, each, table, writes)
    refused = "".join([f" {_first(each)} failed with {each.error}." for each in statements if each.refusal][:1])
    return Cause(
        "stale-read",
        f"The rows are right only if every replica executes the log at once.{refused}",
        f"Run {sync_all(seen)} before a statement that depends on earlier ones.",
    )


def _stale_read(seen: Observation, statement: Statement, table: str, writes: list[Statement]) -> Cause:
    alters = [each for each in writes if any(isinstance(one, AlterTable) for one in each.commands)]
    if alters and table not in statement.reads:
        verb = "read the columns of" if statement.is_read else "wrote to"
        return Cause(
            "stale-schema",
            f"{_first(statement)} {verb} {table} on {statement.replica}, which had not yet executed "
            f"{alters[-1].label}. Values for columns that a replica lacks can be skipped silently.",
            "Set alter_sync = 2 for the ALTER, so that it waits for every replica.",
        )
    if any(map(is_detach, statement.commands)):
        return Cause(
            "stale-detach",
            f"{_first(statement)} ran before every replica had replicated {writes[-1].label}. A replica detaches "
            "only the parts that it has, so an ATTACH there does not find the others.",
            f"Run {sync_all(seen, table)} before the DETACH, and again before every attempt of the ATTACH.",
        )
    stale_on = statement.stale_on.get(table, {statement.replica})
    read = f"{_first(statement)} read {table} on {' and '.join(sorted(stale_on))}"
    if not any(map(_is_awaited, writes)):
        why = "It continues after an error" if writes[0].error else "ALTER returns when it is only recorded"
        return Cause(
            "unfinished-mutation",
            f"{read} before the mutation of {writes[0].label} had finished. {why}.",
            _REPEAT_MUTATION,
        )
    is_hasty = any(_returns_at_once(write) for write in writes)
    remedy = sentences(
        fresh_read(seen, statement, table),
        "Set alter_sync = 2 for TRUNCATE, ALTER and OPTIMIZE." if is_hasty else "",
        "" if all(map(_is_awaited, writes)) else "Set mutations_sync = 2 for mutations.",
    )
    write = writes[-1]
    if write.replica not in stale_on:
        return Cause("stale-read", f"{read}, which had not yet replicated {write.label}.", remedy)
    reason = "With alter_sync = 0, it returns before it is executed." if _returns_at_once(write) else ""
    return Cause("stale-read", sentences(f"{read} before {write.label} had taken effect there.", reason), remedy)


def _returns_at_once(statement: Statement) -> bool:
    return getattr(statement.last_command, "alter_sync", 1) == 0


def _stale_subquery(seen: Observation, statement: Statement) -> Cause:
    tables = list(statement.stale or sorted(statement.reads))
    return Cause(
        "stale-subquery",
        f"Each replica evaluates the subquery of {statement.label} on its own copy, when it gets to it. "
        f"One copy of {', '.join(tables)} had other rows than the program had left there.",
        fresh_subquery(seen, tables[0] if len(tables) == 1 else "TABLE"),
    )


def _is_awaited(statement: Statement) -> bool:
    return all(each.mutations_sync for each in statement.commands if isinstance(each, Mutate))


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
    what = f"{_first(first)} was executed, {got}. Statement {again.number} repeated it"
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
            f"{_first(hit.statement)} failed while it inserted rows. It {effect}.",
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


def deleted_before_retry(seen: Observation, tables: Set[str] | None = None) -> Cause | None:
    """Find an insert into one of the tables that was deduplicated against rows that a statement had removed."""
    history = seen.history
    for attempt in history.attempts:
        for table in dict.fromkeys(name for name, _ in attempt.deduplicated()):
            if tables is not None and seen.tables.shown(table) not in tables:
                continue
            original = next(
                (each for each in history.attempts[: attempt.number - 1] if _has_id_of(attempt, each)), None
            )
            for removal in history.statements[original.statement if original else 0 : attempt.statement - 1]:
                if removal.deletes_from(table):
                    return Cause(
                        "deleted-before-retry",
                        f"Insert {attempt.number} was deduplicated after {removal.label} had removed its rows from "
                        f"{seen.tables.shown(table)}. DELETE removes rows, but keeps their deduplication ids.",
                        TOKEN_AFTER_DELETE,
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


def _has_id_of(attempt: Attempt, other: Attempt) -> bool:
    return (other.table, other.token) == (attempt.table, attempt.token) and (
        bool(attempt.token) or attempt.has_rows_of(other)
    )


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
    failed = sum(each.fault == statement.fault for each in seen.history.statements)
    if failed > 1 and (hit.injection.fault.lasts or retries):
        return Cause(
            "dropped-in-outage",
            f"The program continued without {hit.place} during an outage, in which {failed} statements failed.",
            "Retry until it succeeds. A limit on attempts must end the program with an error.",
        )
    if hit.attempt:
        return None
    why = f"The program got {statement.error} for {hit.place} and continued without its result."
    if statement.is_swap:
        if last := _undoing_rename(seen, statement):
            why = (
                f"{_first(statement)} was executed, although the program got {statement.error}. The program then "
                f"undid the swap by renaming the tables, ending with statement {last.number}."
            )
        return Cause("ignored-error", why, start_over(seen))
    repeatable = (
        "" if statement.is_read else " A failed statement may have been executed, so it must be safe to repeat."
    )
    return Cause("ignored-error", why, f"Retry the statement until it succeeds.{repeatable}")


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
                    f"{_first(later)} ran on {later.replica}, but {each.label} had created the materialized view "
                    f"only on {each.replica}. A view sees only the inserts that its own server receives.",
                    "Create the view and its target with ON CLUSTER.",
                )
    return None


def _late_ddl(seen: Observation) -> Cause | None:
    for hit in (each for each in seen.hits if each.injection.fault.effect is Effect.DELAY_DDL):
        following = seen.history.statements[hit.statement.number :]
        for each in takewhile(lambda each: not each.is_distributed_ddl, following):
            if each.replica != hit.statement.replica:
                why = f"{_first(each)} ran on {each.replica} before that server had executed {hit.place}."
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
                why = f"{_first(reader)} read {name} on {reader.replica}. It is not replicated, and its rows are"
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
                    f"{_first(reader)} read {table} on {server}, but {writer.label} had reached only "
                    f"{', '.join(sorted(reached))}. Each server has its own rows of a {_kind(engine)}."
                )
                return Cause("local-state", why, _local_remedy(seen, table, engine))
    return None


def changed_rows(seen: Observation, changed: str) -> Cause:
    """Describe wrong values in a table whose cause is not established, and name a read of server-local state."""
    why = f"{changed} has the right number of rows, but some have other values than without the fault."
    for reader, table, server, engine in _local_reads(seen):
        read = f"{_first(reader)} read the {_kind(engine)} {table} on {server}, whose rows may differ between servers"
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


def _first(statement: Statement) -> str:
    return "S" + statement.label[1:]

"""Explain wrong rows by a statement that ran before an earlier one had taken effect on its server."""

from __future__ import annotations

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import Statement, is_detach
from clickhouse_sim.verify.judge.causes.remedies import (
    copy_once,
    fresh_read,
    fresh_subquery,
    sentences,
    subject,
    sync_all,
)
from clickhouse_sim.verify.judge.causes.shards import overtaken_rows
from clickhouse_sim.verify.judge.retries import retry_of
from clickhouse_sim.verify.report import Cause
from replica.api.commands import AlterTable, KillMutation, Mutate

_REPEAT_MUTATION = (
    "Make sure that a second execution of the mutation changes nothing. Then retry it until it succeeds with "
    "mutations_sync = 2 (lightweight_deletes_sync for DELETE FROM), without checking its effect or killing it."
)


def stale_cause(seen: Observation, until: Statement | None = None) -> Cause:
    """Explain a run that has the right rows when it is repeated without lag, or its start up to `until`."""
    if queued := overtaken_rows(seen):
        return queued
    statements = seen.history.statements[: until.number if until else None]
    kills = [statement for statement in statements if isinstance(statement.last_command, KillMutation)]
    if kills and seen.conditions.lag.mutated_part:
        why = f"{subject(kills[0])} ended an unfinished mutation. The parts that it had changed stay changed."
        return Cause("unfinished-mutation", why, _REPEAT_MUTATION)
    # Reads that the program repeated were polls, so begin with the statements that used stale rows directly.
    for each in sorted(statements, key=lambda each: (not each.has_subquery, each.is_read, -each.number)):
        if each.has_subquery and (each.stale or not _is_awaited(each)):
            return _stale_subquery(seen, each)
        for table, writes in each.stale.items():
            return _with_stale_rows(seen, statements, _stale_read(seen, each, table, writes))
    refused = "".join([f" {subject(each)} failed with {each.error}." for each in statements if each.refusal][:1])
    return Cause(
        "stale-read",
        f"The rows are right only if every replica executes the log at once.{refused}",
        f"Run {sync_all(seen)} before a statement that depends on earlier ones.",
    )


def stale_lookup(seen: Observation, clean: Observation) -> str:
    """Describe the stale read after which the program sent an insert again. Later reads concern other batches."""
    for hit in seen.hits:
        retry = retry_of(hit.attempt, seen, clean) if hit.attempt else None
        between = seen.history.statements[hit.statement.number : retry.statement] if retry else []
        for read in reversed(between):
            for table, writes in read.stale.items():
                return _stale_read(seen, read, table, writes).explanation
    return stale_cause(seen).explanation


def _with_stale_rows(seen: Observation, statements: list[Statement], cause: Cause) -> Cause:
    """Put a read of stale rows before an old definition, which is often harmless. Either may be the cause."""
    if cause.kind != "stale-schema":
        return cause
    for statement in reversed(statements):
        for table, writes in statement.stale.items():
            if table in statement.reads and not all(map(_is_alter, writes)):
                read = _stale_read(seen, statement, table, writes)
                why = sentences(read.explanation, cause.explanation)
                return Cause(read.kind, why, sentences(read.remedy, cause.remedy))
    return cause


def _stale_read(seen: Observation, statement: Statement, table: str, writes: list[Statement]) -> Cause:
    stale_on = statement.stale_on.get(table, {statement.replica})
    where = f"{table} on {' and '.join(sorted(stale_on))}"
    if (alters := list(filter(_is_alter, writes))) and table not in statement.reads:
        return _stale_schema(seen, statement, where, alters[-1])
    if any(map(is_detach, statement.commands)):
        return Cause(
            "stale-detach",
            f"{subject(statement)} ran before every replica had replicated {writes[-1].label}. A replica detaches "
            "only the parts that it has, so an ATTACH there does not find the others.",
            f"Run {sync_all(seen, table)} before the DETACH, and again before every attempt of the ATTACH.",
        )
    read = f"{subject(statement)} read {where}"
    if not any(map(_is_awaited, writes)):
        why = "It continues after an error" if writes[0].error else "ALTER returns when it is only recorded"
        return Cause(
            "unfinished-mutation",
            f"{read} before the mutation of {writes[0].label} had finished. {why}.",
            sentences(_REPEAT_MUTATION, _all_shards(seen, writes)),
            statement=writes[0].usual_number,
        )
    is_hasty = any(_returns_at_once(write) for write in writes)
    remedy = sentences(
        fresh_read(seen, statement, table),
        "Set alter_sync = 2 for TRUNCATE, ALTER and OPTIMIZE." if is_hasty else "",
        "" if all(map(_is_awaited, writes)) else "Set mutations_sync = 2 for mutations.",
        _all_shards(seen, writes),
    )
    if statement.is_move and not is_hasty:  # it would fail next with half-moved
        remedy = copy_once(seen, statement)
    write = next((each for each in reversed(writes) if not _is_alter(each)), writes[-1])
    if write.replica not in stale_on:
        why = f"{read}, which had not yet replicated {write.label}."
    else:
        reason = "With alter_sync = 0, it returns before it is executed." if _returns_at_once(write) else ""
        why = sentences(f"{read} before {write.label} had taken effect there.", reason)
    return Cause("stale-read", why, remedy, statement=statement.usual_number)


def _stale_schema(seen: Observation, statement: Statement, where: str, alter: Statement) -> Cause:
    is_written = statement.is_insert and not statement.refusal
    verb = "wrote to" if is_written else "used the columns of"
    waits_for_one = getattr(alter.last_command, "alter_sync", 0) == 1
    why = sentences(
        f"{subject(statement)} {verb} {where}, which had not yet executed {alter.label}.",
        "ON CLUSTER waits for only one replica of each shard." if alter.enters_ddl_queue and waits_for_one else "",
        "Values for columns that a replica lacks can be skipped silently." if is_written else "",
    )
    remedy = "Set alter_sync = 2 for the ALTER, so that it waits for every replica."
    return Cause("stale-schema", why, sentences(remedy, _all_shards(seen, [alter])), statement=alter.usual_number)


def _all_shards(seen: Observation, writes: list[Statement]) -> str:
    """Return the step without which a change in a Replicated database waits only in the shard of its initiator."""
    if len(seen.topology.shards) > 1 and any(write.is_logged_ddl for write in writes):
        return (
            "Set database_replicated_enforce_synchronous_settings = 1 for that change, so that it also waits in the "
            "other shards."
        )
    return ""


def _returns_at_once(statement: Statement) -> bool:
    return getattr(statement.last_command, "alter_sync", 1) == 0


def _stale_subquery(seen: Observation, statement: Statement) -> Cause:
    tables = list(statement.stale or sorted(statement.reads))
    return Cause(
        "stale-subquery",
        f"Each replica evaluates the subquery of {statement.label} on its own copy, when it gets to it. "
        f"One copy of {', '.join(tables)} had other rows than the earlier statements had left there.",
        fresh_subquery(seen, tables[0] if len(tables) == 1 else "TABLE"),
        statement=statement.usual_number,
    )


def _is_alter(statement: Statement) -> bool:
    return any(isinstance(command, AlterTable) for command in statement.commands)


def _is_awaited(statement: Statement) -> bool:
    return all(each.mutations_sync for each in statement.commands if isinstance(each, Mutate))

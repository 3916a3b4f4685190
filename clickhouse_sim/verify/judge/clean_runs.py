"""Judge the runs without faults. Their rows are the expected ones only if nothing is wrong with them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace

from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.tables import Contents
from clickhouse_sim.verify.judge.dropped_inserts import (
    counted_losses,
    dropped_inserts,
    first_table,
    ignored_view_error,
    is_sent_by_each_replica,
    unconfirmed_loss,
)
from clickhouse_sim.verify.judge.judgement import (
    PASSED,
    Judgement,
    failed_driver,
    inconclusive,
    judge_stated,
    unfinished,
)
from clickhouse_sim.verify.judge.tables.comparison import Keys, differences, diverged, varying_columns
from clickhouse_sim.verify.judge.tables.definitions import changes_schema
from clickhouse_sim.verify.judge.tables.shards import (
    select_on_each_replica,
    shared_path,
    split_versions,
    unreplicated_shard,
)
from clickhouse_sim.verify.report import Cause
from replica.api.commands import AlterTable, DropTable, Mutate, PartitionCommand, RenameTable
from replica.api.errors import CannotReadAllData
from replica.protocol.plurals import listed

_NAMED_ADDRESSES = 5
_NO_SUDO = '"no new privileges" flag is set'  # in sudo's own message

CLIENT_TIMEOUT = inconclusive(
    "client-timeout",
    "The program stopped waiting for the response to an insert although there was no fault. "
    "Its retries cannot be distinguished from the rows that it means to store.",
    "Make it wait for each response: raise the client's timeout, or run on a less busy machine.",
)


def judge_clean(seen: Observation) -> Judgement:
    """Judge whether the program did its work."""
    if found := unfinished(seen):
        return found
    errors = [f" An INSERT failed: {each.message} ({each.name})." for each in seen.failed_inserts[:1]]
    refused = [each for each in reversed(seen.history.statements) if each.refusal]
    if seen.exit.status and seen.is_migration and refused:
        why = f"Even without a fault, {refused[0].label} fails: {refused[0].summary().error} ({refused[0].error})."
        remedy = (
            seen.advice
            or "Correct it. If it needs a table that no earlier file creates, or certain rows, add those to --schema."
        )
        failure = Cause("program-failed", why, remedy, statement=refused[0].number)
        return Judgement(Verdict.INCONCLUSIVE, failure, gap=failure.kind)
    if seen.exit.status:
        errors = errors or [
            f" The server refused {each.label}: {each.summary().error} ({each.error})." for each in refused
        ]
        why = f"The program exited with status {seen.exit.status} although there was no fault.{''.join(errors[:1])}"
        remedy = "See its output. If it needs tables, pass them with --schema."
        if _NO_SUDO in seen.exit.output:
            remedy = "A program that verify watches cannot use sudo. Run verify as root, or add --unwatched."
        return inconclusive("program-failed", why, seen.advice or remedy)
    if seen.exit.driver_failure:
        return failed_driver(seen.exit)
    if errors:
        why = f"The program exited with status 0, but not all of its rows may be stored.{errors[0]}"
        remedy = "Make every insert succeed when there is no fault."
        if isinstance(seen.failed_inserts[0], CannotReadAllData):
            remedy += " The data also ends early if the client disconnects after a timeout or an error of its own."
        return inconclusive("failed-insert", why, seen.advice or remedy)
    if cause := unconfirmed_loss(seen.attempts):
        return Judgement(Verdict.LOST, cause)
    if seen.has_abandoned_insert:
        return CLIENT_TIMEOUT
    changes = (isinstance(each, Mutate | PartitionCommand | RenameTable) for each in seen.history.commands())
    if seen.is_migration or seen.attempts or any(changes) or changes_schema(seen):
        return PASSED
    remedy = (
        "Make it connect to $CLICKHOUSE_URL or $CLICKHOUSE_NATIVE_PORT, or use --port or --native-port. "
        "Give it input that its checkpoint, if it has one, does not cover yet."
    )
    if any(sent.changes_definitions or sent.is_copy for sent in seen.history.statements):
        remedy = (
            "For a migration, let --schema create the state before it, with a few rows. For a loader, give it "
            "input that its checkpoint, if it has one, does not cover yet."
        )
        return inconclusive("no-inserts", "The program's statements changed no rows and no definition.", remedy)
    return inconclusive("no-inserts", "The program inserted nothing.", remedy)


def with_other_addresses(judgement: Judgement, seen: Observation, addresses: Sequence[str]) -> Judgement:
    """Begin the cause of a first run without inserts with the `addresses` that the program used instead."""
    if seen.attempts or not addresses or not (cause := judgement.reason):
        return judgement
    why = (
        f"The program opened a connection to {listed(addresses, _NAMED_ADDRESSES)} and sent no insert to verify. "
        "If that is a ClickHouse server, it may have received the rows: check it. The program was not started again."
    )
    if cause.kind != "no-inserts":
        why += f" {cause.explanation}"
    remedy = (
        "Take the server's address from $CLICKHOUSE_URL, or $CLICKHOUSE_HOST and its ports, and let no .env or "
        "configuration file override them."
    )
    if cause.kind == "no-inserts":
        remedy = f"If that is the program's source, it had no input: let --setup fill it. Otherwise: {remedy}"
    elif seen.history.statements:  # it has found verify, so its own error is the likelier cause
        remedy = f"{cause.remedy} {remedy}"
    else:
        remedy += " If that address is the program's source, see the output."
    return replace(judgement, reason=Cause(cause.kind, why, remedy))


def remembers_progress(addresses: Sequence[str] = ()) -> Judgement:
    """Judge a second run that has inserted nothing."""
    why = "The second run without faults inserted nothing, so the first has used up the input or left a checkpoint."
    if addresses:
        why = f"The program opened a connection to {listed(addresses, _NAMED_ADDRESSES)}. {why}"
    remedy = "Use --setup to refill the input, and to reset any checkpoint that verify cannot restore."
    if addresses:
        remedy += " If the progress is in that service, let --setup reset it, or name its keys after $CHSIM_RUN_ID."
    return inconclusive("no-inserts", why, remedy)


def judge_rows(seen: Observation, deduplication: Judgement | None = None) -> Judgement:
    """Judge the rows by themselves. The user's own statement of the result overrules what batches suggest.

    `deduplication` comes from a run that stored every block. Without that run, the verification cannot pass, and
    only the evident losses are reported.
    """
    deduplication = deduplication or _evident_loss(seen)
    if deduplication.is_wrong:
        return deduplication
    unstated = seen.tables.contents.keys() - seen.stated.tables
    if cause := unreplicated_shard(seen) or ignored_view_error(seen, unstated):
        return Judgement(Verdict.LOST, cause)
    if shared := shared_path(seen) or select_on_each_replica(seen):
        return Judgement(Verdict.DUPLICATED, *shared)
    if (stated := judge_stated(seen)) is not PASSED:
        causes = (cause for cause, _ in dropped_inserts(seen, retries_expected=False))
        return replace(stated, reason=next(causes, stated.reason)) if stated.verdict is Verdict.LOST else stated
    if split := split_versions(seen):
        return Judgement(Verdict.DUPLICATED, *split)
    if seen.exit.timed_out_at:
        why = "The query of --until was not true before the timeout, although there was no fault."
        return inconclusive("until-not-reached", why, "Correct the query, or raise --timeout.")
    needs_no_rows = seen.is_migration or (changes_schema(seen) and not seen.attempts)
    if not (needs_no_rows or seen.stated.tables or any(each.rows for each in seen.tables.contents.values())):
        return inconclusive(
            "no-rows", "All compared tables are empty after the run.", "Do not drop or expire the inserted rows."
        )
    return deduplication


def suspect_inserts(seen: Observation) -> dict[Attempt, Cause]:
    """Return the inserts that were deduplicated, unless the program or the user has shown that to be intended."""
    dropped = dropped_inserts(seen, retries_expected=False)
    return {attempt: cause for cause, attempt in dropped if not _is_stated(first_table(seen, attempt), seen)}


def _is_stated(table: str, seen: Observation) -> bool:
    """Return True if `--expect` or `--assert` vouches for this table.

    A table that ends empty is one that rows only pass through, so any description of the result covers it.
    """
    contents = seen.tables.contents.get(table)
    if contents and contents.rows:
        return table in seen.stated.tables
    return bool(seen.stated.tables)


def _evident_loss(seen: Observation) -> Judgement:
    """Judge by the inserts alone. Equal rows may change nothing in a merging engine, or in a staging table."""
    evident = {}
    for attempt, cause in suspect_inserts(seen).items():
        contents = seen.tables.contents.get(first_table(seen, attempt))
        if contents and contents.rows and (cause.kind == "reused-token" or not contents.unmerged):
            evident[attempt] = cause
    return _counted_loss(seen, evident)


def _counted_loss(seen: Observation, dropped: Mapping[Attempt, Cause]) -> Judgement:
    if not dropped:
        return PASSED
    return Judgement(Verdict.LOST, next(iter(dropped.values())), counted_losses(seen, list(dropped)))


def has_removals(seen: Observation) -> bool:
    """Return True if a block was deduplicated after a statement that may have removed rows."""
    last = max((attempt.statement for attempt in seen.attempts if attempt.deduplicated()), default=0)
    return any(
        isinstance(command, Mutate | PartitionCommand | DropTable | RenameTable | AlterTable)
        for statement in seen.history.statements[:last]
        for command in statement.commands
    )


def judge_removals(seen: Observation, undeduplicated: Observation, keys: Keys) -> Judgement:
    """Compare with a run that stored every block. A row of which no copy is left was lost to deduplication."""
    contents, actual = {}, {}
    for table, every in undeduplicated.tables.contents.items():
        if (found := seen.tables.contents.get(table)) is None or table in seen.stated.tables:
            continue
        columns = keys.get(table, found.columns)
        every, found = (_summands(each).projected(columns) for each in (every, found))
        rows = Counter({row: found.rows[row] or 1 for row in every.rows})
        if rows.keys() - found.rows.keys():
            contents[table], actual[table] = replace(every, copies={"": rows}, unmerged=None), found
    lost = list(differences(replace(seen.tables, contents=contents), replace(seen.tables, contents=actual), {}))
    return Judgement(Verdict.LOST, None, lost) if lost else PASSED


def judge_deduplication(seen: Observation, undeduplicated: Observation, keys: Keys) -> Judgement:
    """Compare with a run that stored every block. A deduplicated insert is a loss only if a table then differs.

    Two equal batches thus lose nothing in a Replacing table, unless another version came between them, or a view adds
    them up. Where the program repeats an insert on purpose, only `judge_removals` applies.
    """
    if not (failure := judge_clean(undeduplicated)).passed:
        evident = _evident_loss(seen)
        return evident if evident.is_wrong else failure
    removals = judge_removals(seen, undeduplicated, keys)
    if removals.is_wrong and has_removals(seen):
        return removals
    suspects = suspect_inserts(seen)
    exempt = _tables_with_intended_copies(seen, suspects) | seen.stated.tables
    lost = [found for found in differences(undeduplicated.tables, seen.tables, keys) if found.table not in exempt]
    if lost:
        changed = {found.table for found in lost}
        causes = [cause for attempt, cause in suspects.items() if changed & seen.tables_written([attempt])]
        return Judgement(Verdict.LOST, next(iter(causes or suspects.values()), None), lost)
    if removals.is_wrong:
        return removals
    unseen = {
        attempt: cause
        for attempt, cause in suspects.items()
        if _escapes_comparison(attempt, cause, undeduplicated, keys)
    }
    return _counted_loss(seen, unseen)


def _tables_with_intended_copies(seen: Observation, suspects: Collection[Attempt]) -> set[str]:
    """Return the tables that may differ without deduplication, and that no suspect insert can have changed."""
    intended = [attempt for _, attempt in dropped_inserts(seen, retries_expected=False) if attempt not in suspects]
    for attempt in seen.attempts:
        earlier = seen.attempts[: attempt.number - 1] if attempt.token else ()
        same_token = (other for other in earlier if (other.table, other.token) == (attempt.table, attempt.token))
        if any(map(attempt.has_rows_of, same_token)) or is_sent_by_each_replica(seen, attempt):
            intended.append(attempt)
    return _tables_reached(seen, intended) - _tables_reached(seen, suspects)


def _tables_reached(seen: Observation, attempts: Iterable[Attempt]) -> set[str]:
    """Return the tables in which the rows of these inserts can end.

    The rows of a staging table may have gone anywhere.
    """
    written = seen.tables_written(attempts)
    return {*written, *seen.tables.contents} if written & seen.staging_tables() else written


def _escapes_comparison(dropped: Attempt, cause: Cause, undeduplicated: Observation, keys: Keys) -> bool:
    """Return True if equal tables prove nothing: its rows were dropped again, or differ in a column left out."""
    if any(attempt.table == dropped.table and attempt.deduplicated() for attempt in undeduplicated.attempts):
        return True
    table = undeduplicated.tables.shown(dropped.table)
    return cause.kind == "reused-token" and table in keys and not set(dropped.block.column_names) <= set(keys[table])


def _summands(contents: Contents) -> Contents:
    """Return the rows before a merge adds them up.

    In totals, a block that was rightly deduplicated would look like a missing one.
    """
    return contents.unmerged if contents.unmerged and contents.roles.sums else contents


def judge_lingering(clean: Observation, longer: Observation, keys: Keys) -> Judgement:
    """Judge the run `longer`, in which the daemon kept running after it counted as finished.

    That must change no table.
    """
    if stuck := unfinished(longer):
        return stuck
    if not (found := list(differences(clean.tables, longer.tables, keys))):
        return PASSED
    why = f"Even without a fault, the daemon changes {found[0].table} after it counts as finished."
    remedy = (
        "If those writes are intended, set --linger above the daemon's longest pause, or make --until cover "
        "them. If the table holds only heartbeats, name the others with --tables."
    )
    return inconclusive("late-insert", why, remedy, found)


def judge_repetition(first: Observation, again: Observation, keys: Keys) -> Judgement:
    """Judge another run without faults, which must store the same rows as the first."""
    if (alone := judge_clean(again)) is not PASSED:
        return alone
    if not (found := list(differences(first.tables, again.tables, keys))):
        return PASSED
    if apart := list(diverged(first.tables, keys)):
        return inconclusive(
            "replicas-differ",
            f"The replicas of {apart[0].table} have different rows although there was no fault.",
            "Give them the same ZooKeeper path: it must not contain {replica}, and with {uuid} the table must be "
            "created ON CLUSTER. Run RENAME and EXCHANGE with ON CLUSTER. Do not stop their queues.",
            apart,
        )
    places = []
    for table, columns in {difference.table: difference.columns for difference in found}.items():
        varying = [name for name in varying_columns(table, first.tables, again.tables) if name in columns]
        names = ", ".join(f"`{name}`" for name in varying)
        places.append(f"{table} ({names})" if varying else table)
    remedy = (
        "Use the same input in every run, and write a column that identifies each row. "
        "Leave out a table that does not matter with --tables."
    )
    return inconclusive(
        "not-repeatable", f"Two runs without faults left different rows in {', '.join(places)}.", remedy, found
    )

"""The commands that wait to delete or change the rows of a table: mutations, drops and its TTL."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from clickhouse_sim.inspector.diagnosis.facts.rebuilt_queue import with_full_range
from clickhouse_sim.inspector.diagnosis.remedies.steps import Effect, Step, Type
from clickhouse_sim.inspector.diagnosis.wording import mutation_text
from clickhouse_sim.inspector.model.hosts import labels
from clickhouse_sim.inspector.model.table import Mutation, Replica, Table
from clickhouse_sim.inspector.sources.system_tables import unix_time
from replica.protocol.log_entry import EntryType, MergeType
from replica.protocol.part_name import PartName
from replica.protocol.plurals import listed

_KEEPS_ROWS = tuple(
    f"{verb} {noun} " for verb in ("MATERIALIZE", "DROP", "CLEAR") for noun in ("INDEX", "PROJECTION", "STATISTICS")
)


class Command(NamedTuple):
    """`text` shows it as it was written, if that is known. `cancel` is the step that cancels it, if there is one."""

    name: str
    text: str
    cancel: Step | None = None


def released_commands(table: Table, replica: Replica, effect: Effect) -> Iterator[Command]:
    """Yield the commands that a step with this effect on the replica can let run.

    A replica that only catches up may do what another one has done. But a stop may be there to hold a command back,
    so the step that lifts it releases all that are pending on its replica.
    """
    members = [each for each in table.replicas if not each.is_lost]
    is_lifting = effect not in (Effect.UNBLOCKS, Effect.JOINS)
    for mutation in table.mutations:
        done = [each.name for each in members if each.has_finished(mutation)]
        waiting = [each for each in members if each.name not in done and _changes_rows(mutation, each)]
        if (waiting and not done) or (is_lifting and replica in waiting):
            yield _mutation(table, mutation, done)
    drops = {each: dict(_drops(each)) for each in members}
    for dropped, text in drops.get(replica, {}).items():
        if is_lifting or all(dropped in own for own in drops.values()):
            yield Command(text, f"{table.name}: {text}")
    is_cloned = effect is Effect.JOINS and replica.is_working  # the new replica merges these parts
    if (is_lifting or is_cloned) and (ttl := _ttl(table, replica, starts_merges=effect is not Effect.RESUMES)):
        yield Command("the TTL", f"{table.name}: TTL {ttl}")


def _changes_rows(mutation: Mutation, replica: Replica) -> bool:
    text, numbers = mutation_text(mutation), mutation.entry.block_numbers
    if text.startswith(_KEEPS_ROWS) and "," not in text:
        return False
    return any(part.data_version < numbers.get(part.partition_id, -1) for part in replica.parts)


def _mutation(table: Table, mutation: Mutation, done: list[str]) -> Command:
    """KILL MUTATION does not undo an ALTER, nor keep the others from fetching what one replica has finished."""
    name = f"mutation {mutation.id}"
    text = f"{table.name}, {name}: {mutation_text(mutation)}"
    if done:
        return Command(name, f"{text} -- it has already run on {listed(done)}")
    host = next((each for each in table.replicas if each.is_working and each.table_name), None)
    if host is None or mutation.entry.alter_version >= 0:
        return Command(name, text)
    server = labels(table.snapshot)[host.server.server] if host.server else host.name
    return Command(name, text, Step(Type.KILL_MUTATION, server, host.table_name, mutation.id))


def _drops(replica: Replica) -> Iterator[tuple[PartName, str]]:
    """Yield the range and the command of each pending entry that takes rows from the replica."""
    known = replica.server.active_parts if replica.server else {}
    for entry in (with_full_range(each.entry) for each in (*replica.queue, *replica.uncopied) if each.entry):
        dropped = entry.new_part if entry.type is EntryType.CLEAR_COLUMN else entry.drop_range
        if not (dropped and any(known.get(part, {}).get("rows", 1) for part in replica.parts.around(dropped, 0))):
            continue
        what = f"PARTITION ID '{dropped.partition_id}'" if dropped.is_fake_drop_range else f"PART '{dropped}'"
        if entry.replace_range:
            yield dropped, f"REPLACE {what}"
        elif entry.type is EntryType.CLEAR_COLUMN:
            yield dropped, f"CLEAR COLUMN {entry.cleared_name} IN {what}"
        else:
            yield dropped, f"{'DETACH' if entry.is_detach else 'DROP'} {what}"


def _ttl(table: Table, replica: Replica, *, starts_merges: bool) -> str:
    """Return the table's TTL if it may have expired. system.parts shows that only for one that deletes whole rows."""
    lines = table.node("metadata").text.splitlines()
    of_table = [line.removeprefix("ttl: ") for line in lines if line.startswith("ttl: ")]
    columns = (line.partition("\tTTL ") for line in table.node("columns").text.splitlines())
    of_columns = [f"{ttl} of the column {column.split(chr(9))[0]}" for column, _, ttl in columns if ttl]
    ttl = ", ".join([*of_table, *of_columns])
    entries = (each.entry for each in (*replica.queue, *replica.uncopied) if each.entry)
    if any(entry.merge_type in (MergeType.TTL_DELETE, MergeType.TTL_DROP) for entry in entries):
        return ttl or "of a queued merge"
    if not starts_merges:
        return ""
    server = replica.server
    if of_columns or " WHERE " in ttl or " GROUP BY " in ttl or not server or server.parts is None:
        return ttl
    times = (unix_time(row["delete_ttl_info_min"]) for row in server.active_parts.values())
    return ttl if any(0 < time <= table.snapshot.time for time in times) else ""

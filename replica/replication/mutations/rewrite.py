"""Choose and compute the next version of a part, for replicated and non-replicated tables.

ClickHouse: ReplicatedMergeTreeMergePredicate.cpp, `getDesiredMutationVersion`; MutateTask.cpp.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import pyarrow as pa

from replica.api.commands import Action
from replica.api.errors import Aborted, ClickHouseError
from replica.definition.expression.conversion import converted
from replica.protocol.part_name import PartName
from replica.replication.mutations.commands import MutationCommand, parse_commands
from replica.replication.mutations.rows import RowMutator
from replica.replication.state.mutations import Failure, Mutation
from replica.replication.state.stored_table import ServerShare, StoredTable
from replica.storage.parts.current_rows import absent_columns, read_with_mask, stored_without
from replica.storage.parts.expiry import changes_expiry, ended_rules, part_with_ttl
from replica.storage.parts.part_files import COLUMNS_FILE, COUNT_FILE, UUID_FILE, PartImage, build_part
from replica.storage.parts.row_mask import schema_of
from replica.storage.parts.ttl_file import TTL_FILE, stored_ttl
from replica.storage.runtime.environment import OtherTables


def next_version(table: StoredTable, part: PartName) -> tuple[PartName, int] | None:
    """Return the part's name after its pending mutations, up to the first of an ALTER, and that alter version."""
    pending = table.mutations.pending_for(part)[
        : table.structure.settings.replicated_max_mutations_in_one_entry or None
    ]
    if not pending:
        return None
    last = next((each for each in pending if each.entry.alter_version != -1), pending[-1])
    return replace(part, mutation=last.number_in(part.partition_id)), last.entry.alter_version


async def mutated_image(
    table: StoredTable, source: PartName, result: PartName, time: int, uuid: str = ""
) -> PartImage:
    """Return the files of the result. TTL expressions are compared with `time`.

    The result has `uuid`, or the source's UUID if no command affects the part, which ClickHouse then only links.

    Raises Aborted if merges were stopped or one of the mutations was killed meanwhile. Any other ClickHouseError
    also becomes the failure that system.mutations shows.
    """
    mutations = table.mutations.between(source, result)
    try:
        with table.reading(source):
            image = await _rewrite(table, source, mutations, time, uuid)
    except ClickHouseError as error:
        _check_not_killed(table, mutations)
        failure = Failure(source, table.now(), error)
        for mutation in mutations:
            mutation.failure = failure
        table.mutations.notify()
        raise
    _check_not_killed(table, mutations)
    table.blockers.check(Action.MERGES)
    return image


async def read_commands(server: ServerShare, texts: Sequence[str]) -> tuple[list[MutationCommand], OtherTables]:
    """Parse the commands of mutations, and read the tables of their subqueries. Raises ClickHouseError."""
    commands = await server.environment.workers.run(
        "parse mutation", lambda: [command for text in texts for command in parse_commands(text)]
    )
    names = sorted({name for command in commands for name in command.tables})
    return commands, await server.snapshots(names) if server.snapshots else {}


def _check_not_killed(table: StoredTable, mutations: Sequence[Mutation]) -> None:
    if killed := [each.id for each in mutations if table.mutations.get(each.id) is None]:
        raise Aborted(f"Cancelled mutating parts: mutation {killed[0]} was killed")


async def _rewrite(
    table: StoredTable, source: PartName, mutations: Sequence[Mutation], time: int, uuid: str
) -> PartImage:
    environment = table.environment
    commands, others = await read_commands(table.server, [each.entry.commands for each in mutations])
    files = await table.store.files(source)
    structure, part = table.structure, table.store.get(source)
    is_wide = part is not None and table.is_wide([part])
    mutator = RowMutator(structure.schema, source, environment.query_engine, others)

    is_affected = False

    def job() -> PartImage:
        nonlocal is_affected
        schema = structure.schema
        rows = read_with_mask(files, schema, environment.codec)
        absent = absent_columns(files, schema)
        recalculates = False
        for command in commands:
            partitions = command.partition_ids(structure.partition_key)
            if rows.num_rows and (not partitions or source.partition_id in partitions):
                before, rows = rows, mutator.apply(command, rows)
                is_affected |= rows is not before
                schema = schema_of(rows, structure.schema)
                absent -= _columns_written(command, before, rows)
                absent |= set(command.cleared_among(rows.column_names))
                if absent and rows is not before:  # their defaults may read a changed column
                    rows = converted(rows.drop_columns(list(absent)), schema, schema, rows.column_names)
                recalculates |= command.kind == "MATERIALIZE_TTL" or (
                    rows is not before and len(rows) == len(before) and changes_expiry(structure, before, rows)
                )
        if recalculates:
            ttl_time = None if structure.settings.materialize_ttl_recalculate_only else time
            ended = ended_rules(structure, [files], ttl_time, is_wide=is_wide)
            return part_with_ttl(rows, structure, environment.codec, ttl_time, ended)
        schema = stored_without(schema_of(rows, structure.schema), absent)
        return build_part(
            rows.select(schema.names), schema, environment.codec, stored_ttl(files) if rows.num_rows else ()
        )

    image = await (environment.merge_workers or environment.workers).run(f"mutate {source}", job)
    old, new = dict(files.files), dict(image.files.files)
    is_affected |= any(old.get(name) != new.get(name) for name in (COLUMNS_FILE, COUNT_FILE, TTL_FILE))
    return image.with_uuid(uuid if is_affected else old.get(UUID_FILE, b"").decode())


def _columns_written(command: MutationCommand, before: pa.Table, after: pa.Table) -> set[str]:
    """Any other column that the part lacks stays absent, and keeps following its default."""
    if command.kind == "MATERIALIZE_COLUMN":
        return {command.column}
    if command.kind == "REWRITE_PARTS" or len(after) < len(before):
        return set(after.column_names)
    return set() if after is before else set(dict(command.assignments))

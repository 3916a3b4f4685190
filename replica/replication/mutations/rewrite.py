"""Choose and compute the next version of a part, for replicated and non-replicated tables.

ClickHouse: ReplicatedMergeTreeMergePredicate.cpp, `getDesiredMutationVersion`; MutateTask.cpp.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace

from replica.api.commands import Action
from replica.api.errors import Aborted, ClickHouseError
from replica.definition.metadata.table_structure import TableStructure
from replica.definition.metadata.ttl import TtlRule
from replica.protocol.part_name import PartName
from replica.replication.mutations.columns import PartMutator
from replica.replication.mutations.commands import MutationCommand, parse_commands
from replica.replication.mutations.rows import RowMutator
from replica.replication.state.mutations import Failure, Mutation
from replica.replication.state.stored_table import ServerShare, StoredTable
from replica.storage.parts.expiry import ended_rules, has_expired, part_with_ttl, ttl_inputs, ttl_ranges
from replica.storage.parts.part_draft import PartDraft
from replica.storage.parts.part_files import COLUMNS_FILE, COUNT_FILE, PartImage
from replica.storage.parts.part_store import StoredPart
from replica.storage.parts.ttl_file import TTL_FILE, stored_ttl
from replica.storage.runtime.environment import OtherTables, PartCodec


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
    table: StoredTable, source: StoredPart, result: PartName, time: int, uuid: str = ""
) -> PartImage:
    """Return the files of the result. TTL expressions are compared with `time`.

    The result has `uuid`, or the source's UUID if no command affects the part, which ClickHouse then only links.

    Raises Aborted if merges were stopped or one of the mutations was killed meanwhile. Any other ClickHouseError
    also becomes the failure that system.mutations shows.
    """
    mutations = table.mutations.between(source.name, result)
    try:
        with table.reading(source.name):
            image = await _rewrite(table, source, mutations, time, uuid)
    except ClickHouseError as error:
        _check_not_killed(table, mutations)
        failure = Failure(source.name, table.now(), error)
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
    table: StoredTable, source: StoredPart, mutations: Sequence[Mutation], time: int, uuid: str
) -> PartImage:
    environment, name = table.environment, source.name
    commands, others = await read_commands(table.server, [each.entry.commands for each in mutations])
    files = await table.store.files(name)
    structure, is_wide = table.structure, table.is_wide([source])

    def job() -> PartImage:
        draft = PartDraft(source, files, structure, environment.codec)
        mutator = PartMutator(draft, structure, RowMutator(structure.schema, name, environment.query_engine, others))
        for command in commands:
            partitions = command.partition_ids(structure.partition_key)
            if draft.count and (not partitions or name.partition_id in partitions):
                mutator.apply(command)
        if mutator.recalculates:
            ttl_time = None if structure.settings.materialize_ttl_recalculate_only else time
            ended = ended_rules(structure, [files], ttl_time, is_wide=is_wide)
            image = _with_new_ttl(draft, structure, environment.codec, ttl_time, ended)
        else:
            image = draft.image(stored_ttl(files) if draft.count else ())
        old, new = dict(files.files), dict(image.files.files)
        differs = any(old.get(file) != new.get(file) for file in (COLUMNS_FILE, COUNT_FILE, TTL_FILE))
        return image.with_uuid(uuid if mutator.is_affected or differs else source.uuid)

    return await (environment.merge_workers or environment.workers).run(f"mutate {name}", job)


def _with_new_ttl(
    draft: PartDraft, structure: TableStructure, codec: PartCodec, time: int | None, ended: Collection[TtlRule]
) -> PartImage:
    """Remove what has expired and record the remaining times. The result has every column."""
    timed = draft.rows(ttl_inputs(structure))
    if ended or has_expired(timed, structure, time):
        return part_with_ttl(draft.rows(draft.schema.names), structure, codec, time, ended)
    draft.write(draft.rows(draft.absent))
    return draft.image(ttl_ranges(timed, structure, time))

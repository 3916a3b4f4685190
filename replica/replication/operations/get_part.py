"""GET_PART: download the part, or one that covers it, from another replica.

ClickHouse: StorageReplicatedMergeTree.cpp, `executeFetch`, `fetchPart`.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from coordinator.api import CoordinationError, NoNode
from coordinator.primitives.brief import brief_if
from replica.api.commands import Action
from replica.api.errors import (
    BadArguments,
    ClickHouseError,
    NoReplicaHasPart,
    PartIsTemporarilyLocked,
)
from replica.protocol.part_name import PartName
from replica.protocol.znodes import Host, ReplicaZnodes
from replica.replication.keeper.dedup_ids import remove_ids_inside
from replica.replication.keeper.session import ServerSession
from replica.replication.operations.commit_part import commit_part
from replica.replication.operations.not_done import NotDone
from replica.replication.operations.transfer_part import transfer_part
from replica.replication.quorum.confirm import confirm_fetched
from replica.replication.quorum.failure import give_up_quorum, keeps_its_ids
from replica.replication.quorum.insert_quorum import is_failed
from replica.replication.scheduling.queue import QueuedEntry
from replica.replication.state.replicated import TableState
from replica.replication.state.scan import partition_sample
from replica.storage.parts.file_names import FETCH_PREFIX, table_folder
from replica.storage.parts.part_files import PartImage, in_part_order, is_small, verified_part
from replica.storage.parts.part_store import TemporaryPart
from replica.storage.runtime.environment import PartFiles, shuffled
from replica.storage.telemetry.running_operations import RunningFetch


async def get_part(state: TableState, session: ServerSession, queued: QueuedEntry) -> bool:
    """Fetch the entry's part. Return False if it has failed its quorum and is no longer needed.

    Raises NoReplicaHasPart when no active replica has it, PartIsTemporarilyLocked when one of that name is on this
    disk of an insert that is not decided yet, and whatever the transfer or the commit raises. Raises NotDone when the
    part will come in another way or must wait for its turn: no replica has it but a queued merge covers it, it is
    being fetched already, or an outdated one of that name has not been deleted yet.

    After every failure the other parts of that merge are put off: the merged one may then be fetched first.
    """
    wanted = queued.entry.new_part
    assert wanted is not None
    has_quorum = queued.entry.quorum > 0
    if has_quorum and await is_failed(session, state.znodes.table, wanted):
        if not keeps_its_ids(queued.entry):
            await remove_ids_inside(session, state.znodes.table, wanted)  # see `give_up_quorum`
        return False
    source = None
    try:
        source = await find_source(state, session, queued, wanted)
        if source is None:
            if has_quorum and await give_up_quorum(state, session, queued.entry):
                return False
            raise NoReplicaHasPart(
                f"No active replica has part {wanted} or covering part (cannot execute {queued.znode_name}: "
                f"{queued.entry.type} {wanted})"
            )
        replica, name = source
        _check_free(state, name)
        host = await _address(state, session, replica, name)
        with state.running.fetch(name, replica, host) as fetch:
            await commit_part(state, session, await _download(state, fetch), name, has_quorum=has_quorum)
        if has_quorum or name.level or name.mutation:
            await confirm_fetched(state, session, wanted, name)
        return True
    except (ClickHouseError, CoordinationError, OSError) as problem:
        siblings = state.queue.move_siblings_to_tail(wanted)
        if source is None and isinstance(problem, NoReplicaHasPart):
            state.check_part(wanted)
        if source is None and siblings and isinstance(problem, NoReplicaHasPart):
            raise NotDone(f"No active replica has part {wanted}. Will fetch merged part instead") from problem
        raise


async def download(
    state: TableState, session: ServerSession, replica: ReplicaZnodes, name: PartName, *, is_own_table: bool = True
) -> TemporaryPart:
    """A part of another replica, verified, without a name here. Raises as `get_part`."""
    if is_own_table:  # in another table, the name means another part
        _check_free(state, name)
    host = await _address(state, session, replica, name)
    with state.running.fetch(name, replica, host) as fetch:
        return await _download(state, fetch)


async def exact_source(state: TableState, session: ServerSession, wanted: PartName) -> ReplicaZnodes | None:
    """Another active replica with exactly this part."""
    return next((replica for replica, has_it in await _active_others(state, session, wanted) if has_it), None)


async def find_source(
    state: TableState, session: ServerSession, queued: QueuedEntry, wanted: PartName
) -> tuple[ReplicaZnodes, PartName] | None:
    """Return an active replica, and its largest part that covers `wanted` and that the queue allows.

    The queue allows nothing larger than its virtual part. A replica's parts are therefore listed only if it lacks
    that part and may have a smaller one, or if pulling is stopped: as in ClickHouse, the entry then waits when the
    source has a covering part that the queue does not know.
    """
    largest = state.queue.virtual_parts.containing(wanted) or wanted
    is_behind = state.blockers.is_stopped(Action.PULLING_REPLICATION_LOG)
    for replica, has_largest in await _active_others(state, session, largest):
        found = largest if has_largest else None
        if is_behind or (found is None and largest != wanted):
            found = await _largest_covering(session, replica, wanted)
        if found is None:
            continue
        if found != wanted and not await _may_take(state, queued, found):
            return None
        return replica, found
    return None


async def _active_others(
    state: TableState, session: ServerSession, part: PartName
) -> list[tuple[ReplicaZnodes, bool]]:
    """Return the other active replicas in random order, each with whether it has registered exactly this part.

    With shared storage, an inactive replica is a source too.
    """
    own, name = state.znodes.name, str(part)
    found = await state.replicas.read(
        session, lambda replica: () if replica.name == own else (replica.is_active, replica.part(name))
    )
    found.pop(own, None)
    active = [
        (state.znodes.table.replica(replica), registered is not None)
        for replica, (is_active, registered) in found.items()
        if is_active is not None or state.environment.shared_storage
    ]
    return shuffled(state.environment.chance, "fetch source", active)


async def _may_take(state: TableState, queued: QueuedEntry, covering: PartName) -> bool:
    """Whether the queue allows this bigger part instead; older entries that work below it are waited for."""
    if queued.removed_by_other_entry or state.queue.take_actual_part(queued, covering) is not None:
        return False
    below = state.queue.executing_below(queued, covering)
    await state.wait_for_progress(
        lambda: queued.removed_by_other_entry or not any(older.currently_executing for older in below)
    )
    return not queued.removed_by_other_entry


async def _largest_covering(session: ServerSession, replica: ReplicaZnodes, wanted: PartName) -> PartName | None:
    try:
        names = await session.children(replica.parts)
    except NoNode:
        return None
    largest: PartName | None = None
    for name in filter(None, map(PartName.try_parse, names)):
        if name.contains(largest or wanted):
            largest = name
    return largest


async def _address(state: TableState, session: ServerSession, replica: ReplicaZnodes, name: PartName) -> Host:
    """Where the replica is reached, if the part may be fetched now at all."""
    state.blockers.check(Action.FETCHES)
    (host,) = await session.get_many([replica.host])  # shares a request with concurrent fetches
    if host is None:
        raise NoNode(replica.host)
    try:
        return Host.parse(host[0].decode("utf-8", "replace"))
    except BadArguments as problem:
        raise NoReplicaHasPart(f"Replica {replica.name} has part {name} but no address: {problem}") from problem


def _check_free(state: TableState, name: PartName) -> None:
    """Whether a part of that name may be fetched now; raises PartIsTemporarilyLocked or NotDone."""
    if any(fetch.part == name for fetch in state.running.fetches):
        raise NotDone(f"Part {name} is already being fetched")
    if state.store.pre_active(name) is not None:
        raise PartIsTemporarilyLocked(f"Part {name} is on the disk from an insert whose commit is unresolved")
    if state.store.get(name) is not None:
        raise NotDone(f"An outdated copy of part {name} is still on the disk and must be deleted first")


async def _download(state: TableState, fetch: RunningFetch) -> TemporaryPart:
    environment = state.environment
    files = None
    if environment.shared_storage:
        folder = f"{table_folder(fetch.host.database, fetch.host.table)}/{fetch.part}"
        with suppress(FileNotFoundError):  # the table is being renamed there
            files = in_part_order(await environment.shared_storage.read_folder(fetch.replica.name, folder))
    files = files or await transfer_part(state, fetch)
    fetch.bytes_read = fetch.total_bytes = files.size
    job = partial(_verified, state, fetch.part.partition_id, files)
    fetch.image = image = await environment.workers.run("verify fetched part", brief_if(is_small(files), job))
    if environment.shared_storage:  # after an EXCHANGE, the folder may have been another table's
        registered, _ = await state.writable_session().get(fetch.replica.part(str(fetch.part)))
        if registered != image.header.to_bytes():
            raise NotDone(f"Part {fetch.part} of {fetch.replica.name} has moved")
    state.blockers.check(Action.FETCHES)
    return await state.store.write_temporary(FETCH_PREFIX, image)


def _verified(state: TableState, partition_id: str, files: PartFiles) -> PartImage:
    """Verify a fetched part, and note the value of a new partition while a small part's rows are decoded."""
    image = verified_part(files, state.environment.codec)
    is_new = state.structure.partition_key.columns and partition_id not in state.partition_samples
    if is_new and image.rows and is_small(files) and image.metadata_version == state.structure.schema.version:
        with suppress(ClickHouseError):
            state.partition_samples[partition_id] = partition_sample(state, files)
    return image

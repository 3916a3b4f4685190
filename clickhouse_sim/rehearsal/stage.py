"""A simulated cluster in the state of an incident."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import cast

from clickhouse_sim.inspector.model.table import Replica
from clickhouse_sim.inspector.znodes import children
from clickhouse_sim.rehearsal.blocks import rows_in
from clickhouse_sim.rehearsal.facts import Fact, Unknown
from clickhouse_sim.rehearsal.incident import Incident
from clickhouse_sim.rehearsal.obstacles import FailingDisk, Failures
from clickhouse_sim.rehearsal.operations import set_znode
from clickhouse_sim.simulation.harness.client import SimulatedClient
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.world.disk import SimulatedDisk
from clickhouse_sim.simulation.world.gate import Gate
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.sql.query.view_select import ViewEngine
from coordinator.api import NoNode
from coordinator.api import Session as CoordinatorSession
from coordinator.core.tree import Tree
from replica.api import commands
from replica.api.errors import ClickHouseError
from replica.protocol.part_name import PartName
from replica.replication.state.replicated import TableState
from replica.server.service.catalog import Catalog
from replica.server.service.registry import DEFAULT_DATABASE
from replica.storage.parts.file_names import DETACHED, table_folder
from replica.storage.parts.part_codec import ArrowCodec
from replica.storage.runtime.environment import Disk, Environment

PATIENCE_SECONDS = 330
"""A table has stalled after this long without a change. The longest backoff and part check delay are 300 s."""

_LONGEST_RUN_SECONDS = 86_400
_TRIES_AT_LONGEST_BACKOFF = 20
_DATA_FILE = ArrowCodec().file_name
_QUEUES = commands.Action.REPLICATION_QUEUES
_PULLS = commands.Action.PULLING_REPLICATION_LOG


class Stage(SimulatedCluster):
    """Made inside a running `SimulatedLoop`; call `load` first. `lock_holders` are by real session id."""

    session: CoordinatorSession

    def __init__(self, incident: Incident, tape: Tape, recording: Recording | None) -> None:
        self.incident = incident
        self.folder = table_folder(*incident.name)
        self.is_restless = False
        self.failures = Failures(incident.failures)
        self.lock_holders: dict[int, CoordinatorSession] = {}
        names = [each.name for each in incident.table.replicas]
        database, table = incident.name
        super().__init__(
            tape,
            names,
            table,
            incident.paths,
            recording=recording,
            query_engine=ViewEngine(),
            database=database,
        )

    def boot(self) -> None:
        """The replicas start in `load`, when their disks are filled."""

    def ports(self, name: str, environment: Environment) -> Environment:
        return replace(environment, disk=cast(Disk, FailingDisk(environment.disk, name, self.failures)))

    def states(self) -> dict[str, TableState]:
        """Return the table on each running replica that has loaded it."""
        found = {}
        for name in self.world.running:
            with suppress(ClickHouseError):
                found[name] = self.server(name).replicated_table(*self.incident.name).state
        return found

    def rows(self, replica: str, folder: str) -> list[int]:
        """Return the rows of the placeholder in a directory below the table's. A damaged one has none."""
        files = self.world.images[replica].read_folder(f"{self.folder}/{folder}")
        return rows_in(files.items()) if _DATA_FILE in files else []

    def damage(self, replica: str, part: PartName) -> None:
        """Delete the part's data file. The replica does not notice until it reads the part."""
        if self.world.images[replica].exists(path := f"{self.folder}/{part}/{_DATA_FILE}"):
            self.world.images[replica].remove(path)

    def active_rows(self) -> dict[str, list[list[int]]]:
        """Return the rows of each active part, by running replica."""
        parts = {name: state.store.active_parts() for name, state in self.states().items()}
        return {name: [self.rows(name, str(part.name)) for part in own] for name, own in parts.items()}

    def client(self, name: str) -> SimulatedClient:
        return SimulatedClient(name, self.world.network, PATIENCE_SECONDS, self.client_behavior, self._recording)

    async def load(self) -> None:
        """Fill the coordinator and the disks, and start the servers that run in the snapshot."""
        incident, processor = self.incident, self.world.service.processor
        processor.tree = Tree.from_nodes(processor.tree.nodes() | incident.znodes)
        self.session = await self.observer()
        await self._hold_locks()
        for replica in incident.table.replicas:
            await self._fill_disk(replica)
        # No entry may run before SYSTEM STOP is in effect and the peers are active.
        for replica in incident.table.replicas:
            if replica.is_running:
                await self._start_paused(replica.name)
        await self.wait_for_tables()
        for replica in incident.table.replicas:
            await self._resume(replica)

    async def _hold_locks(self) -> None:
        """Create the stale ephemeral locks, with one simulated session for each real one."""
        value = self.incident.paths.insert_lock_value.encode()
        for lock in self.incident.locks:
            if not lock.session:
                continue  # a persistent lock is among the incident's znodes
            if lock.session not in self.lock_holders:
                self.lock_holders[lock.session] = await self.observer()
            await self.lock_holders[lock.session].create(lock.path, value, ephemeral=True)

    async def _start_paused(self, name: str) -> None:
        """Start a server with its queue stopped, and with the incident's stops except that of pulling the log."""
        self.start(name)
        await self.server(name).started.wait()
        if state := self.states().get(name):
            for replica, action in self.incident.stops:
                if replica == name and action is not _PULLS:  # a table cannot start without pulling the log
                    state.blockers.stop(action)
            state.blockers.stop(_QUEUES)

    async def _resume(self, replica: Replica) -> None:
        """Leave exactly the incident's stops in force on a replica that has loaded the table."""
        if state := self.states().get(replica.name):
            await self._restore_memory(replica, state)
            if (replica.name, _PULLS) in self.incident.stops:
                state.blockers.stop(_PULLS)
            if (replica.name, _QUEUES) not in self.incident.stops:
                state.blockers.start(_QUEUES)
            state.queue_changed.set()

    async def _restore_memory(self, replica: Replica, state: TableState) -> None:
        """Loading is a restart that the real server has not had, so undo what it has reset."""
        for queued in state.queue:
            queued.num_tries = _TRIES_AT_LONGEST_BACKOFF  # the quick first retries are long past
        for part in sorted(self.incident.unregistered[replica.name]):
            with suppress(NoNode):
                await self.session.delete(state.znodes.part(str(part)))
        for stored in filter(None, map(state.store.get, sorted(self.incident.absent[replica.name]))):
            await state.store.detach(stored, "absent")
            self.world.images[replica.name].remove(f"{self.folder}/{DETACHED}/absent_{stored.name}")
        if (version := replica.metadata_version) not in (None, self.incident.versions[replica.name]):
            await self.set_znode(state.znodes.metadata_version, b"%d" % version)
            state.wrong_metadata_version = version

    async def _fill_disk(self, replica: Replica) -> None:
        """A working replica starts with a disk that matches its znodes; `_restore_memory` then separates them."""
        incident, name, image = self.incident, replica.name, self.world.images[replica.name]
        for part in sorted(incident.unregistered[name]):
            await self.set_znode(
                incident.paths.replica(name).part(str(part)), incident.blocks.image(part).header.to_bytes()
            )
        catalog = Catalog(SimulatedDisk(name, image, Gate(), self._tape, self.world.trace))
        if incident.name[0] != DEFAULT_DATABASE:
            await catalog.add(commands.CreateDatabase(incident.name[0]))
        if name in incident.without_table:
            return
        await catalog.add(incident.definition(name))
        if replica.is_detached or incident.false_fact == Fact(Unknown.TABLE_AT_START, name):
            await catalog.mark_detached(incident.definition(name), detached=True)
        image.make_folder(f"{self.folder}/{DETACHED}")
        for part in sorted(incident.disks[name] | incident.absent[name]):
            self.write_part(name, str(part), part)
        for folder, part in incident.detached[name].items():
            self.write_part(name, f"{DETACHED}/{folder}", part)

    def write_part(self, replica: str, folder: str, part: PartName) -> None:
        files = self.incident.blocks.image(part).files.files
        self.world.images[replica].write_folder(f"{self.folder}/{folder}", files, fsync=False)

    async def wait_for_tables(self) -> None:
        """Wait until the running replicas are writable, or have had enough time."""
        for name in self.world.running:
            await self.server(name).started.wait()
        for _ in range(PATIENCE_SECONDS):
            if not any(state.is_readonly for state in self.states().values()):
                return
            await asyncio.sleep(1)

    async def settle(self) -> bool:
        """Wait until no work is left and return True, or until the znodes have stopped changing."""
        started = changed = self.world.now()
        before = None
        while self.world.now() - changed < PATIENCE_SECONDS:
            if self.world.now() - started > _LONGEST_RUN_SECONDS:
                self.is_restless = True
                break
            await asyncio.sleep(5)
            now, is_idle = await self._progress()
            if now != before:
                before, changed = now, self.world.now()
            elif is_idle:
                return True
        return False

    async def _progress(self) -> tuple[list[object], bool]:
        """Return a value that changes with every step of progress, and whether nothing is pending."""
        paths, states = self.incident.paths, self.states()
        marks: list[object] = [await self.session.exists(paths.log)]
        is_idle = len(states) == len(self.world.running) > 0
        last = max(await children(self.session, paths.mutations), default="").encode()
        for name, state in states.items():
            own = paths.replica(name)
            queue, pointer, *others = await self.session.get_many(
                [own.queue, own.mutation_pointer, own.parts, own.log_pointer]
            )
            marks += (queue, pointer, *others, state.is_readonly)
            is_idle &= bool(queue and pointer and not queue[1].num_children and pointer[0] >= last)
            is_idle &= not (state.is_readonly or len(state.parts_to_check))
        return marks, is_idle

    async def set_znode(self, path: str, value: bytes) -> None:
        await set_znode(self.session, path, value)

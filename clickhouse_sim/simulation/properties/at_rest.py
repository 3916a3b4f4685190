"""Checks the invariants that apply after quiescence. `every_step.py` checks those that apply at every step."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass

from clickhouse_sim.simulation.faults.destruction import Destruction
from clickhouse_sim.simulation.harness.seen_by_views import SeenByViews
from clickhouse_sim.simulation.harness.views import ViewShape
from clickhouse_sim.simulation.model.client_history import InsertHistory, PartitionHistory
from clickhouse_sim.simulation.model.standard_table import TABLE
from clickhouse_sim.simulation.properties.acknowledged_once import check_every_acknowledged_block_once
from clickhouse_sim.simulation.properties.as_logged import check_against_log
from clickhouse_sim.simulation.properties.block_ids import BlockIds, Id, ids_of_blocks
from clickhouse_sim.simulation.properties.deduplication_ledger import DeduplicationLedger
from clickhouse_sim.simulation.properties.derived_once import check_derived_once
from clickhouse_sim.simulation.properties.equal_parts import check_equal_parts
from clickhouse_sim.simulation.properties.ids_have_their_rows import check_ids_have_their_rows
from clickhouse_sim.simulation.properties.ids_stay_in_the_window import check_forgotten
from clickhouse_sim.simulation.properties.log_ledger import LogLedger
from clickhouse_sim.simulation.properties.loss_is_reported import check_loss_is_reported
from clickhouse_sim.simulation.properties.nothing_left_over import check_nothing_left_over
from clickhouse_sim.simulation.properties.registered_on_disk import check_parts_on_disk
from clickhouse_sim.simulation.properties.settings_are_restored import check_settings
from clickhouse_sim.simulation.properties.views_match_ddl import check_views
from clickhouse_sim.simulation.properties.virtual_parts import check_queue
from coordinator.api import Session
from replica.server.service.server import DEFAULT_DATABASE, Server


@dataclass(slots=True)
class PropertiesAtRest:
    """Checks one history, as often as it comes to rest.

    `settings_of` returns the settings that a replica was created with. `log` gives the expected rows in plans with
    partition commands. `missing_rows` were acknowledged and had their last copy on a disk that was destroyed, as of
    the last check.
    """

    history: InsertHistory
    ledgers: Sequence[DeduplicationLedger]
    destruction: Destruction
    views: ViewShape | None
    seen: SeenByViews
    settings_of: Callable[[str], Mapping[str, str]]
    partitions: PartitionHistory
    log: LogLedger | None
    missing_rows: int = 0

    async def check(self, session: Session, servers: Mapping[str, Server]) -> None:
        """Check all invariants. Raises PropertyBroken, and ChecksumDoesntMatch or CorruptedData for a corrupted
        part."""
        blocks, forgotten = self._blocks(servers.values()), self._forgotten()
        if self.log is None:
            await self._check_blocks(session, servers, blocks, forgotten)
        else:
            await check_against_log(servers, self.log, self.ledgers, self.history, blocks, forgotten, self.partitions)
        for name, server in servers.items():
            await check_parts_on_disk(session, name, server, TABLE)
            check_queue(name, server)
            check_settings(name, server, self.settings_of(name))
        for table in (TABLE, *(self.views.znodes().values() if self.views else ())):
            await check_equal_parts(session, table)
            await check_nothing_left_over(session, table)

    def _blocks(self, servers: Collection[Server]) -> list[BlockIds]:
        structure = next(iter(servers)).replicated_table(DEFAULT_DATABASE, "t").state.structure
        return list(ids_of_blocks(structure, self.history))

    def _forgotten(self) -> dict[Id, int]:
        return {(ledger.kind, name): times for ledger in self.ledgers for name, times in ledger.forgotten.items()}

    async def _check_blocks(
        self,
        session: Session,
        servers: Mapping[str, Server],
        blocks: Sequence[BlockIds],
        forgotten: Mapping[Id, int],
    ) -> None:
        """In a run without DROPs, every block is stored."""
        gone = self.destruction.keys
        for ledger in self.ledgers:
            check_forgotten(ledger)
        for name, server in servers.items():
            self.missing_rows = await check_every_acknowledged_block_once(
                name, server, self.history, blocks, forgotten, gone
            )
            await check_loss_is_reported(session, TABLE, self.missing_rows, gone)
            await check_ids_have_their_rows(session, TABLE, name, server, blocks, gone)
            if self.views is not None:
                await check_derived_once(name, server, self.views, self.seen)
                await check_views(name, server, self.views, self.seen)

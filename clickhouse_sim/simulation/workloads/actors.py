"""Starts the clients and operators that a plan requires and keeps their results."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from clickhouse_sim.simulation.faults.destruction import Destruction
from clickhouse_sim.simulation.harness.client import InsertClient
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.harness.configurations import (
    FITS_CREATE_BYTES,
    FITS_INSERT_BYTES,
    OLDER,
    STEPS_OF_AN_UPGRADE,
)
from clickhouse_sim.simulation.harness.seen_by_views import SeenByViews
from clickhouse_sim.simulation.harness.views import draw_shape
from clickhouse_sim.simulation.model.client_history import InsertHistory, PartitionHistory
from clickhouse_sim.simulation.model.plans import Plan
from clickhouse_sim.simulation.model.standard_table import DEFINITION, REPLICAS, TABLE
from clickhouse_sim.simulation.properties.defects import Defects
from clickhouse_sim.simulation.properties.log_ledger import LogLedger
from clickhouse_sim.simulation.workloads.inserts import ALL_QUORUMS, MOSTLY_NO_QUORUM, NO_QUORUM, insert_blocks
from clickhouse_sim.simulation.workloads.membership import Membership
from clickhouse_sim.simulation.workloads.operator import (
    intervene_now_and_again,
    let_everything_go,
    optimize_now_and_again,
)
from clickhouse_sim.simulation.workloads.partitions import SOURCE_BLOCK, SOURCE_TABLE, change_partitions, fill_source
from clickhouse_sim.simulation.workloads.reads import read_now_and_again, sync_now_and_again
from clickhouse_sim.simulation.workloads.view_changes import change_views
from coordinator.api import MAX_REQUEST_BYTES
from replica.api.commands import CreateTable
from replica.definition.metadata.table_structure import TableStructure
from replica.storage.runtime.environment import Chance


class Actors:
    """Chooses the replicas' settings and the views, and keeps the records that the invariants are checked against.

    `log` must receive every transaction.
    """

    def __init__(self, plan: Plan, chance: Chance, defects: Defects) -> None:
        self._defects = defects
        self._plan = plan
        self._chance = chance
        self._definition = replace(DEFINITION, settings=dict(plan.table_settings))
        # Do not upgrade a replica that another operator may be removing.
        self._older = None if plan.member_changes else chance.choose("replica of an older release", (None, *REPLICAS))
        versions = chance.choose("versions of deduplication", STEPS_OF_AN_UPGRADE)
        self.versions = {name: str(chance.choose("version of deduplication", versions)) for name in REPLICAS}
        self.views = draw_shape(chance) if plan.views else None
        self.inserts = InsertHistory(false_acknowledgements=defects.false_acknowledgements)
        self.partitions = PartitionHistory()
        self.seen = SeenByViews()
        copied = [SOURCE_BLOCK] if plan.partition_commands else []
        self.log = LogLedger(TABLE, TableStructure.from_definition(self._definition), self.inserts, copied)

    def settings_of(self, name: str) -> dict[str, str]:
        """Return the settings for a replica of the newest release."""
        return {**self._definition.settings, "insert_deduplication_version": self.versions[name]}

    async def create_tables(self, cluster: SimulatedCluster) -> None:
        """On all replicas, before anything goes wrong."""
        client = cluster.client("operator")
        for name in REPLICAS:
            settings = {**self.settings_of(name), **(OLDER if name == self._older else {})}
            await client.execute(name, replace(self._definition, settings=settings))
            if self.views is not None:
                await self.views.create(client, name, settings, self.seen)
        if self._plan.partition_commands:
            source = replace(self._definition, table=SOURCE_TABLE, zookeeper_path="/clickhouse/tables/{shard}/s")
            for name in REPLICAS:
                await client.execute(name, source)
            await fill_source(client, REPLICAS[0])
        creates_later = self._plan.member_changes or self._plan.tree_is_lost
        limits = (MAX_REQUEST_BYTES, FITS_CREATE_BYTES if creates_later else FITS_INSERT_BYTES)
        cluster.world.service.max_request_bytes = self._chance.choose("request size limit", limits)

    async def act(self, cluster: SimulatedCluster, destruction: Destruction, healed: asyncio.Event) -> None:
        """All at once, until each is through; that may take until the world is `healed`."""
        plan, chance, pause = self._plan, self._chance, self._plan.pause_seconds
        operator = cluster.client("operator")
        members = Membership(cluster, cluster.client("members"), chance, destruction, self._definition_of)
        async with asyncio.TaskGroup() as group:
            begin = group.create_task
            for number in range(plan.clients):
                begin(self._insert(cluster, number))
            begin(read_now_and_again(cluster, chance, plan.reads, self.inserts, self._defects))
            begin(sync_now_and_again(cluster, chance, plan.reads // 4))
            begin(optimize_now_and_again(operator, chance, REPLICAS, plan.optimizes, 2 * pause))
            begin(self._change_partitions(cluster))
            begin(members.change(plan.member_changes, 2 * pause))
            if self.views is not None:
                begin(change_views(operator, chance, REPLICAS, plan.view_changes, pause, self.views, self.seen))
            begin(self._intervene(cluster, healed))

    def _definition_of(self, name: str) -> CreateTable:
        return replace(self._definition, settings=self.settings_of(name))

    async def _insert(self, cluster: SimulatedCluster, number: int) -> None:
        plan = self._plan
        client: InsertClient = cluster.client(f"c{number}")
        if self.views is not None:
            client = self.seen.watch(client, cluster.client_behavior)
        first = number * plan.blocks_per_client
        await insert_blocks(
            client,
            self._chance,
            REPLICAS,
            range(first, first + plan.blocks_per_client),
            plan.pause_seconds,
            self.inserts,
            rows_twice=not plan.loses_copies,  # with two copies, the destroyed one is unidentifiable
            quorums=NO_QUORUM if plan.no_quorums else ALL_QUORUMS if plan.quorums else MOSTLY_NO_QUORUM,
        )

    async def _change_partitions(self, cluster: SimulatedCluster) -> None:
        plan, client = self._plan, cluster.client("partitions")
        await change_partitions(
            client, self._chance, REPLICAS, plan.partition_commands, plan.pause_seconds, self.log, self.partitions
        )

    async def _intervene(self, cluster: SimulatedCluster, healed: asyncio.Event) -> None:
        """Run the operator's statements, then resume all stopped actions and upgrade the older replica."""
        plan, client = self._plan, cluster.client("operator")
        await intervene_now_and_again(
            client, self._chance, REPLICAS, plan.interventions, plan.pause_seconds, two_stops=plan.two_stops
        )
        await healed.wait()
        if self._older is not None:  # after the upgrade it resumes at the entry that it could not read
            await cluster.restart_with(self._older, self.settings_of(self._older))
        await let_everything_go(client, REPLICAS)

"""Implementation of `chsim fault`."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from clickhouse_sim.cli.output.listing import Listing
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.faults.catalog import FAULTS
from clickhouse_sim.faults.injector import checked_fault
from replica.api.commands import ArmFault, DescribeTable, ListFaults

_COLUMNS = ("fault", "table", "skip", "fired", "statement")


def describe_faults(renderer: Renderer) -> None:
    rows = [(each.name, each.is_default, each.description) for each in FAULTS.values()]
    renderer.listing(Listing(("fault", "default", "description"), rows))


def run_fault_commands(
    commands: Sequence[ArmFault], folder: Path, replica: str | None, renderer: Renderer, *, clear: bool
) -> None:
    for command in commands:  # so that none is armed if one is refused
        checked_fault(command)
    cluster, rows = Cluster(ClusterFolder(folder)), []
    chosen = cluster.chosen_replica(replica)
    for name, address in [chosen] if replica or commands else cluster.living_replicas().items():
        with EndpointClient(address, name=name) as client:
            for command in commands:
                if command.table:  # a fault for a misspelled table would never fire
                    database, _, table = command.table.partition(".")
                    client.execute(DescribeTable(database, table))
                client.execute(command)
            rows += [(name, *map(row.get, _COLUMNS)) for row in client.execute(ListFaults(clear))]
    renderer.listing(Listing(("replica", *_COLUMNS), rows, when_empty="No fault is armed. See chsim fault --list."))

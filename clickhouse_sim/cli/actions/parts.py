"""Implementation of `chsim parts`."""

from __future__ import annotations

from pathlib import Path

from clickhouse_sim.cli.output.listing import Listing
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.inspector.sources.local_replicas import LocalReplicas
from clickhouse_sim.sql.text.table_name import parse_table_name

_PART_COLUMNS = ("partition_id", "name", "rows", "active", "level", "bytes_on_disk")


def parts_listing(table: str | None, replica: str | None, folder: Path) -> Listing:
    """List system.parts of each running replica. Raises ClusterUnreachable if none of them runs."""
    cluster = Cluster(ClusterFolder(folder))
    name, address = cluster.chosen_replica(replica)
    local = LocalReplicas(cluster, {name: address} if replica else cluster.living_replicas(), table)
    if table is not None and not local.has_replicated_table:
        local.engine_of(table)  # refuses an unknown table
    rows = [
        (report.name, f"{part['database']}.{part['table']}", *(part[column] for column in _PART_COLUMNS))
        for report in local.reports(["parts"])
        for part in report.rows["parts"]
        if table is None or parse_table_name(table) == (part["database"], part["table"])
    ]
    names = () if replica else cluster.folder.settings().replica_names
    unasked = [
        f"{name} is not serving, so its parts are not listed." for name in names if name not in local.addresses
    ]
    return Listing(
        ("replica", "table", *_PART_COLUMNS),
        rows,
        key=("replica", "table", "name"),
        spare=("partition_id", "level", "bytes_on_disk", "table"),
        notes=[*unasked, *local.missing_table_notes(replica)],
        when_empty="There are no parts.",
    )

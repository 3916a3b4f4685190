"""The table used by simulations. Every block has rows in both of its partitions."""

from __future__ import annotations

from clickhouse_sim.simulation.world.disk_image import DiskImage
from replica.api.commands import ColumnDefinition, CreateTable
from replica.api.errors import ClickHouseError
from replica.protocol.part_name import PartName
from replica.protocol.znodes import TableZnodes
from replica.storage.parts.file_names import table_folder
from replica.storage.parts.part_codec import ArrowCodec
from replica.storage.parts.part_files import read_part
from replica.storage.runtime.environment import PartFiles

REPLICAS = ["r1", "r2", "r3"]
TABLE = TableZnodes("/clickhouse/tables/01/t")
DEFINITION = CreateTable(
    database="default",
    table="t",
    columns=(
        ColumnDefinition("k", "UInt64"),
        ColumnDefinition("v", "String"),
        ColumnDefinition("x", "Nullable(Int64)"),
    ),
    zookeeper_path="/clickhouse/tables/{shard}/t",
    replica_name="{replica}",
    partition_by="k % 2",
    order_by="k",
)
FOLDER = table_folder(DEFINITION.database, DEFINITION.table)


def keys_in(image: DiskImage, part: PartName) -> list[int]:
    """Return the keys of a part's rows on a disk, or none if the part is missing or corrupted."""
    try:
        rows = read_part(PartFiles(tuple(image.read_folder(f"{FOLDER}/{part}").items())), ArrowCodec())
    except (FileNotFoundError, ClickHouseError):
        return []
    return list(rows.column("k").to_pylist())

"""The partition that a statement means."""

from __future__ import annotations

from replica.api.errors import BadArguments, InvalidPartitionValue
from replica.definition.metadata.partition_id import check_partition_id
from replica.replication.state.stored_table import StoredTable, id_of_value


async def meant_partition(table: StoredTable, value: str, partition_id: str) -> str | None:
    """The id, of a value's text or given as it is; None when neither is: every partition is meant.

    Raises InvalidPartitionValue for what cannot be an id, and for values what `PartitionKey.id_of` raises.
    """
    if value:
        return await id_of_value(table, value)
    if not partition_id:
        return None
    try:
        return check_partition_id(partition_id)
    except BadArguments:
        raise InvalidPartitionValue(f"Invalid partition format: {partition_id[:100]}") from None


async def one_partition(table: StoredTable, value: str, partition_id: str) -> str:
    """As `meant_partition`, where every partition cannot be meant. Raises BadArguments then."""
    meant = await meant_partition(table, value, partition_id)
    if meant is None:
        raise BadArguments("Specify one partition: PARTITION value or PARTITION ID 'id'")
    return meant

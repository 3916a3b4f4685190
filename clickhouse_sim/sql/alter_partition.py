"""The actions of ALTER TABLE on partitions and parts."""

from __future__ import annotations

from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.named_partition import parse_partition
from replica.api.commands import (
    AttachPartition,
    DropDetached,
    DropPart,
    DropPartition,
    FetchPartition,
    ForgetPartition,
    MovePartition,
    PartitionCommand,
    ReplacePartition,
)
from replica.api.errors import BadArguments, NotImplementedInModel
from replica.sql_engine.syntax import Node, string_of


def parse_partition_action(action: Node, name: tuple[str, str], context: Context) -> PartitionCommand | None:
    """Return None for an action of another kind."""
    detach, sync = bool(action.get("detach")), alter_sync(context)
    match action["command_type"]:
        case "DROP_PARTITION" if action.get("part"):
            return DropPart(*name, _target(action)[2], detach, sync)
        case "DROP_PARTITION":
            return DropPartition(*name, *_target(action)[:2], detach, sync)
        case "ATTACH_PARTITION" if not action.get("from"):
            return AttachPartition(*name, *_target(action))
        case "DROP_DETACHED_PARTITION":
            return DropDetached(*name, *_target(action), context.is_on("allow_drop_detached"))
        case "FETCH_PARTITION":
            return FetchPartition(*name, action.get("from", ""), *_target(action, may_be_all=False))
        case "FORGET_PARTITION":
            return ForgetPartition(*name, *parse_partition(action["partition"]))
        case "REPLACE_PARTITION":
            replaces = bool(action.get("replace"))
            partition = parse_partition(action["partition"], may_be_all=not replaces)
            may_be_empty = context.is_on("allow_replace_partition_from_empty_source")
            return ReplacePartition(
                *name, *context.table_of(action, "from_"), *partition, replaces, sync, may_be_empty
            )
        case "MOVE_PARTITION":
            if action["move_destination_type"] != "TABLE" or action.get("part"):
                raise NotImplementedInModel("MOVE PARTITION needs TO TABLE: disks and volumes are not supported")
            return MovePartition(*name, *context.table_of(action, "to_"), *parse_partition(action["partition"]), sync)
    return None


def alter_sync(context: Context) -> int:
    text = context.settings.get("alter_sync", "1")
    if text not in ("0", "1", "2"):
        raise BadArguments(f"setting alter_sync must be 0, 1 or 2, not {text!r}")
    return int(text)


def _target(action: Node, *, may_be_all: bool = True) -> tuple[str, str, str]:
    """Return the partition value, partition id and part name, of which at most one is set."""
    if not action.get("part"):
        return *parse_partition(action["partition"], may_be_all=may_be_all), ""
    if not (part := string_of(action["partition"])):
        raise BadArguments("a part name cannot be empty")
    return "", "", part

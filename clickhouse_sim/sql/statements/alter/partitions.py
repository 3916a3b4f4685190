"""The actions of ALTER TABLE on partitions and parts, and the PARTITION clause that other statements share."""

from __future__ import annotations

from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.query_settings import amount
from replica.api.commands import (
    AttachPartition,
    DropDetached,
    DropPart,
    DropPartition,
    FetchPartition,
    ForgetPartition,
    MovePartition,
    MovePartToShard,
    PartitionCommand,
    ReplacePartition,
)
from replica.api.errors import BadArguments, NotImplementedInModel, SupportIsDisabled
from replica.definition.sql_engine.syntax import Node, string_of, to_sql


def parse_partition_action(action: Node, name: tuple[str, str], context: Context) -> PartitionCommand | None:
    """Return None for an action of another kind."""
    detach, sync = bool(action.get("detach")), alter_sync(context)
    timeout = inactive_timeout(context)
    match action["command_type"]:
        case "DROP_PARTITION" if action.get("part"):
            return DropPart(*name, _target(action)[2], detach, sync, timeout)
        case "DROP_PARTITION":
            return DropPartition(*name, *_target(action)[:2], detach, sync, timeout)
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
                *name, *context.table_of(action, "from_"), *partition, replaces, sync, may_be_empty, timeout
            )
        case "MOVE_PARTITION" if action["move_destination_type"] == "SHARD":  # the grammar has it only for a PART
            return MovePartToShard(*name, _target(action)[2], action.get("move_destination_name", ""))
        case "MOVE_PARTITION":
            if action["move_destination_type"] != "TABLE" or action.get("part"):
                raise NotImplementedInModel("MOVE PARTITION needs TO TABLE: disks and volumes are not supported")
            return MovePartition(
                *name, *context.table_of(action, "to_"), *parse_partition(action["partition"]), sync, timeout
            )
    return None


def alter_sync(context: Context) -> int:
    return sync_setting(context, "alter_sync", 1)


def sync_setting(context: Context, setting: str, default: int) -> int:
    text = context.settings.get(setting, str(default))
    if text not in ("0", "1", "2", "3"):
        raise BadArguments(f"setting {setting} must be 0, 1, 2 or 3, not {text!r}")
    return int(text)


def inactive_timeout(context: Context) -> float | None:
    text = context.settings.get("replication_wait_for_inactive_replica_timeout")
    return None if text is None else amount(text)


def _target(action: Node, *, may_be_all: bool = True) -> tuple[str, str, str]:
    """Return the partition value, partition id and part name, of which at most one is set."""
    if not action.get("part"):
        return *parse_partition(action["partition"], may_be_all=may_be_all), ""
    if not (part := string_of(action["partition"])):
        raise BadArguments("a part name cannot be empty")
    return "", "", part


def parse_partition(node: Node, *, may_be_all: bool = False) -> tuple[str, str]:
    """Return the partition's value as SQL, and its id. One is empty; for PARTITION ALL both are."""
    if node.get("all"):
        if not may_be_all:
            raise SupportIsDisabled("PARTITION ALL is not supported here: specify one partition")
        return "", ""
    if "id" not in node:
        return to_sql(node["value"]), ""
    if not (partition_id := string_of(node["id"])):
        raise BadArguments("a partition id cannot be empty")
    return "", partition_id

"""Recognize what a znode belongs to by its children, because every path is configurable."""

from __future__ import annotations

import re
from collections.abc import Collection

from clickhouse_sim.inspector.sources.snapshot import Structure
from replica.cluster.ddl_queue.entry import TASK

_TABLE = frozenset(("log", "metadata", "replicas"))
_REMAINS = frozenset(("log", "metadata", "columns", "block_numbers", "blocks", "quorum", "temp", "table_shared_id"))
_ZERO_COPY = re.compile(r"/zero_copy/zero_copy_\w+$|/zero_copy_(s3|hdfs|(azure|local)_blob_storage)$")


def is_table(children: Collection[str]) -> bool:
    """A Replicated database also has log, metadata and replicas. A damaged table may lack some of them."""
    if _is_shared_merge_tree(children):
        return False
    if "block_numbers" in children and not _TABLE.isdisjoint(children):
        return True
    return _TABLE.issubset(children) and "max_log_ptr" not in children


def may_be_dropped_table(children: Collection[str]) -> bool:
    """The last replica replaces `replicas` by `dropped`, and then removes the rest in no particular order."""
    is_rest = len(children) == 1 or not _REMAINS.isdisjoint(children)
    return "dropped" in children and "replicas" not in children and is_rest


def structure_of(path: str, children: Collection[str]) -> Structure | None:
    """Recognize everything but tables, and KeeperMap, which takes two levels."""
    if "max_log_ptr" in children and not _TABLE.isdisjoint(children):
        return Structure.DATABASE
    if any(map(TASK.fullmatch, children)) or (path.endswith("/task_queue/ddl") and not children):
        return Structure.DDL_QUEUE
    if path.endswith("/replicas") and children and all(re.fullmatch(r"[\w%]+:[0-9]+", name) for name in children):
        return Structure.DDL_HOSTS
    if _ZERO_COPY.search(path):
        return Structure.ZERO_COPY
    if {"processing", "failed", "metadata"}.issubset(children):
        return Structure.OBJECT_QUEUE
    return Structure.SHARED_MERGE_TREE if _is_shared_merge_tree(children) else None


def _is_shared_merge_tree(children: Collection[str]) -> bool:
    """Its replicas share one list of parts and have no log."""
    return "log" not in children and {"block_numbers", "replicas", "parts"}.issubset(children)

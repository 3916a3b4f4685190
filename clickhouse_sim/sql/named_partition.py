"""The PARTITION clause of ALTER and OPTIMIZE."""

from __future__ import annotations

from replica.api.errors import BadArguments, NotImplementedInModel
from replica.sql_engine.syntax import Node, string_of, to_sql


def parse_partition(node: Node, *, may_be_all: bool = False) -> tuple[str, str]:
    """Return the partition's value as SQL, and its id. One is empty; for PARTITION ALL both are."""
    if node.get("all"):
        if not may_be_all:
            raise NotImplementedInModel("PARTITION ALL is not supported here: specify one partition")
        return "", ""
    if "id" not in node:
        return to_sql(node["value"]), ""
    if not (partition_id := string_of(node["id"])):
        raise BadArguments("a partition id cannot be empty")
    return "", partition_id

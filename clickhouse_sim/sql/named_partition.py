"""The PARTITION clause of ALTER and OPTIMIZE."""

from __future__ import annotations

from clickhouse_sim.sql.script import tokens
from replica.api.errors import BadArguments, SupportIsDisabled
from replica.sql_engine.syntax import Node, string_of, to_sql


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


def with_partition_in_tuple(sql: str) -> str:
    """Change `PARTITION f(…)`, which `chsim sql` accepts, to `PARTITION tuple(f(…))`, which ClickHouse requires."""
    found = list(tokens(sql))
    for position, (keyword, name, bracket) in enumerate(zip(found, found[1:], found[2:], strict=False)):
        if (keyword[0].upper(), bracket[0]) == ("PARTITION", "(") and name[0].upper() not in ("BY", "TUPLE", "("):
            depth = 0
            for token in found[position + 2 :]:
                depth += (token[0] == "(") - (token[0] == ")")
                if depth == 0:
                    return f"{sql[: name.start()]}tuple({sql[name.start() : token.end()]}){sql[token.end() :]}"
    return sql

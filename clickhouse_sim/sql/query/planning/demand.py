"""Which columns and partitions of a MergeTree table a query can read, so that the mirror need not load the rest.

The engine takes a column that was not loaded for zeros, and a partition for empty. So every doubt here means "all".
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

from clickhouse_sim.sql.query.mirror.objects import Demand, Mirrored
from clickhouse_sim.sql.query.mirror.usage import are_harmless, mentioned_names, takes_all_columns
from clickhouse_sim.sql.text.references import Reference
from replica.definition.expression.settings import function_settings, needs_engine
from replica.definition.sql_engine.syntax import Node, children, copied, name_parts, parse, settings_of, walk
from replica.storage.parts.row_mask import ROW_EXISTS

_OF_EXECUTION = re.compile(
    r"""
    select_sequential_consistency|final|do_not_merge_across_partitions_select_final|readonly
    |(max|min)_\w*block_size\w*|max_bytes_(before|ratio)_\w+|max_insert_threads|max_partitions_per_insert_block
    |(deduplicate|optimize|prefer|group_by|count_distinct|distributed_product)_\w+|aggregate_functions_null_for_empty
    """,
    re.VERBOSE,
)
"""Besides the harmless ones, settings that add no column or part to what a query reads."""
_OF_PARTS = re.compile(r"_part(_\w+)?|_block_\w+", re.IGNORECASE)
_EXPRESSIONS = {"Function", "ExpressionList", "Identifier", "Literal"}
_PLAIN_TABLE = {"type", "database_and_table_name"}


class Condition(NamedTuple):
    """An expression that a table's rows must meet. `qualifier` is the table's name in it."""

    node: Node
    qualifier: str

    def text(self, columns: Sequence[str]) -> str:
        """Return its JSON without the qualifier, unless that may be a column, as in `n.a`."""
        tree = copied(self.node)
        if all(name.partition(".")[0] != self.qualifier for name in columns):
            for node in walk(tree):
                if node["type"] == "Identifier" and name_parts(node)[:-1] == [self.qualifier]:
                    node["name"] = node.pop("name_parts")[-1]
        return json.dumps(tree)


def is_transparent(settings: Mapping[str, str]) -> bool:
    """Return whether, under these settings, a query reads only what its text shows."""
    return are_harmless({name: value for name, value in settings.items() if not _OF_EXECUTION.fullmatch(name)})


def hides_reads(node: Node) -> bool:
    """Return whether a node of a query can read, or show, more of a table than it names."""
    if node["type"] == "SetQuery":  # partitions are pruned under the statement's settings, not a subquery's
        settings = settings_of(node)
        return bool("final" in settings or function_settings(settings.items()) or not is_transparent(settings))
    return node["type"] in ("ExplainQuery", "QueryParameter") or node.get("name") == "viewExplain"


def filters_of(references: Sequence[Reference], tree: Node, settings: Mapping[str, str]) -> list[list[Condition]]:
    """Return the conditions that each reference puts on a table's own rows; nothing if one has none."""
    # FINAL compares rows across partitions, and a time zone changes what the partition key's functions return.
    if settings.get("final", "0") != "0" or needs_engine(tuple(settings.items())):
        return []
    if not all("where" in each.select or "prewhere" in each.select for each in references):
        return []
    nodes = list(walk(tree))
    if any(node["type"].startswith("Columns") or "column_aliases" in node for node in nodes):
        return []  # these can give a column's name another meaning, as in `* REPLACE (p + 1 AS p)`
    aliases = {node["alias"] for node in nodes if "alias" in node and node["type"] != "TableIdentifier"}
    aliases |= {node["name"] for node in nodes if node["type"] == "WithElement"}
    filters = [list(_conditions(each, aliases)) for each in references]
    return filters if all(filters) else []


def _conditions(reference: Reference, aliases: set[str]) -> Iterator[Condition]:
    """Yield the conjuncts of WHERE and PREWHERE whose names can only be columns of the table."""
    select = reference.select
    if len(children(select, "tables")) != 1 or set(reference.table_expression or {}) != _PLAIN_TABLE:
        return
    waiting = [select[clause] for clause in ("prewhere", "where") if clause in select]
    while waiting:
        condition = waiting.pop()
        if (condition["type"], condition.get("name")) == ("Function", "and"):
            waiting += children(condition, "arguments")
            continue
        is_plain = all(node["type"] in _EXPRESSIONS and "alias" not in node for node in walk(condition))
        if is_plain and aliases.isdisjoint(mentioned_names(condition)):
            yield Condition(condition, reference.node.get("alias", reference.name.table))


def demand_on(
    table: Mirrored, mentioned: Collection[str], filters: Sequence[Sequence[Condition]], *, whole: bool
) -> Demand:
    """Return what a query needs of a table, given all names in it.

    One that names `_row_exists` needs the masked rows, and one that names `_part` also all parts.
    """
    names = table.schema.names
    needs_names = any(_OF_PARTS.fullmatch(name) for name in mentioned)
    columns: frozenset[str] = frozenset()
    if any(part.is_narrowed for part in table.listed):
        columns = frozenset(names if whole else _used_columns(table, mentioned))
    if (needs_names or ROW_EXISTS in mentioned) and any(part.is_masked for part in table.listed):
        columns |= {ROW_EXISTS}
    if needs_names or not filters or len({part.name.partition_id for part in table.listed}) < 2:
        return Demand(columns, needs_names=needs_names)
    return Demand(columns, lambda: tuple(tuple(each.text(names) for each in conditions) for conditions in filters))


def _used_columns(table: Mirrored, mentioned: Collection[str]) -> Sequence[str]:
    """Return at least one, so that a part has its number of rows."""
    names = table.schema.names
    if (defining := _defining_names(table.definition)) is None:
        return names
    used = defining.union(mentioned)
    return [name for name in names if name in used or name.partition(".")[0] in used] or names[:1]


@lru_cache(maxsize=256)
def _defining_names(definition: str) -> frozenset[str] | None:
    """Return the names in keys, indices, projections and aliases, or None if the engine may read any column."""
    tree = parse(f"CREATE TABLE t {definition}")
    # FINAL drops a row of a SummingMergeTree if all of its sums are zero.
    if takes_all_columns(tree) or tree["storage"]["engine"]["name"].startswith("Summing"):
        return None
    return mentioned_names(tree)

"""Answer the query of `--until` from memory, if its tables have rows that it has read before.

Loading a replica's parts into the SQL engine costs as much as several inserts. But replicas, polls and runs pass
through the same few states, above all in the columns that the query reads.
"""

from __future__ import annotations

import hashlib
import re
from typing import Any

from clickhouse_sim.sql.query.mirror.usage import mentioned_names, needed_columns, takes_all_columns
from clickhouse_sim.sql.query.sources.sources import ClusterSource
from clickhouse_sim.sql.text.references import references
from clickhouse_sim.throwaway.cluster import ThrowawayCluster
from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.rows import arrow_stream
from replica.definition.sql_engine.syntax import parse, walk
from replica.schema import TableSchema
from replica.schema.virtual_columns import with_part

# With any other function, such as now() or dictGet(), the result may depend on more than the rows.
_PURE_FUNCTION = re.compile(
    r"(count|uniq|uniqexact|sum|min|max|avg|argmin|argmax)(distinct)?(if)?|(not)?(equals|in|like|empty)"
    r"|(less|greater)(orequals)?|and|or|not|if|is(not)?null|plus|minus|multiply|divide|modulo|tuple|array|length",
    re.IGNORECASE,
)
_MOST_RESULTS = 10_000

_results: dict[bytes, list[tuple[Any, ...]]] = {}  # for all jobs of this process, by `_digest`


def goal_rows(cluster: ThrowawayCluster, sql: str, replica: str) -> list[tuple[Any, ...]]:
    """As `cluster.sql`, for a cluster with the default profile."""
    source = ClusterSource(cluster.servers(replica))
    digest = _digest(source, sql)
    if digest in _results:
        return _results[digest]
    rows = cluster.sql(sql, replica)
    if digest and len(_results) < _MOST_RESULTS and digest == _digest(source, sql):  # the program keeps writing
        _results[digest] = rows
    return rows


def _digest(source: ClusterSource, sql: str) -> bytes:
    """Return a hash of all that the result depends on, or nothing if that is not known."""
    try:
        tree = parse(sql)
        nodes, mentioned = list(walk(tree)), mentioned_names(tree)
        functions = (node["name"] for node in nodes if node["type"] == "Function")
        if not all(map(_PURE_FUNCTION.fullmatch, functions)) or any("settings" in node for node in nodes):
            return b""
        reads_all = takes_all_columns(tree) or any(node.get("final") for node in nodes)
        digest = hashlib.blake2b(sql.encode())
        for reference in references(tree, "default"):
            storage = source.describe(reference.name)
            engine, stored = storage.clauses.get("mirror_engine"), storage.schema.stored
            computed = (name for name in mentioned if name in storage.schema or name.startswith("_"))
            if not engine or any(name not in stored for name in computed):  # such as a view, or an ALIAS column
                return b""
            needed = needed_columns(stored, mentioned)
            columns = TableSchema(tuple(column for column in stored.columns if column.name in needed))
            rows = source.scan(reference.name, with_part(stored) if reads_all else columns, (), None)
            digest.update(repr((engine, [(each.name, each.type.text) for each in stored.columns])).encode())
            digest.update(arrow_stream(rows.combine_chunks()))
    except ClickHouseError:  # the query itself reports it
        return b""
    return digest.digest()

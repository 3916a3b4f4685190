"""Read every table on every replica, in a form that can be compared between runs."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.query.result import QueryResult
from clickhouse_sim.sql.query.sources import ClusterSource
from clickhouse_sim.sql.references import TableName
from clickhouse_sim.testing.cluster import ThrowawayCluster
from replica.protocol.quoting import backquote

Rows = Counter[tuple[str, ...]]

_INNER = ".inner_id."
_SUMS = re.compile("Summing|Aggregating")
_FRACTION = re.compile(r"\d+\.\d{7,}")


@dataclass(frozen=True, slots=True)
class Contents:
    """A table's rows on each replica. Those of a non-replicated table are added up, under an empty name.

    With `sums`, a lost or duplicated row changes totals instead of the number of rows.
    """

    columns: tuple[str, ...]
    copies: dict[str, Rows]
    sums: bool

    @property
    def rows(self) -> Rows:
        return next(iter(self.copies.values()))

    def projected(self, columns: tuple[str, ...]) -> Contents:
        """Keep the given columns, as far as the table has them."""
        places = [self.columns.index(name) for name in columns if name in self.columns]
        copies = {
            replica: Counter(tuple(row[place] for place in places) for row in rows.elements())
            for replica, rows in self.copies.items()
        }
        return Contents(tuple(self.columns[place] for place in places), copies, self.sums)


@dataclass(frozen=True, slots=True)
class Tables:
    """`contents` is by table name. An inner table has the name of its view, since its own differs between runs."""

    contents: Mapping[str, Contents]
    views: Mapping[str, str]

    def shown(self, table: str) -> str:
        return self.views.get(table, table)


def read_tables(cluster: ThrowawayCluster) -> Tables:
    contents: dict[str, Contents] = {}
    views: dict[str, str] = {}
    for replica in cluster.urls:
        source = ClusterSource(cluster.servers(replica))
        for name, shown, engine in _stored_tables(source):
            views[str(name)] = shown
            columns, rows = _read(source, name, engine)
            copies = contents.setdefault(shown, Contents(columns, {}, bool(_SUMS.search(engine)))).copies
            copies.setdefault(replica if engine.startswith("Replicated") else "", Counter()).update(rows)
    return Tables(contents, views)


def _stored_tables(source: ClusterSource) -> Iterator[tuple[TableName, str, str]]:
    with source.servers.connect(source.servers.local()) as server:
        tables = server.scan("system", "tables", ["database", "name", "engine", "uuid"]).to_pylist()
    owners = {f"{_INNER}{each['uuid']}": each["name"] for each in tables}
    for each in tables:
        if each["engine"].endswith(("MergeTree", "Memory")):
            shown = f"{each['database']}.{owners.get(each['name'], each['name'])}"
            yield TableName(each["database"], each["name"]), shown, each["engine"]


def _read(source: ClusterSource, name: TableName, engine: str) -> tuple[tuple[str, ...], Rows]:
    schema = source.describe(name).schema.stored
    values = (
        f"finalizeAggregation({backquote(each.name)})"
        if each.type.text.startswith("Aggregate")
        else backquote(each.name)
        for each in schema.columns
    )
    final = "" if engine.removeprefix("Replicated") in ("MergeTree", "Memory") else " FINAL"
    sql = f"SELECT {', '.join(values)} FROM {backquote(name.database)}.{backquote(name.table)}{final}"
    data = b"".join(output.data for output in QueryResult(sql, Context(), source).formatted("TSV"))
    text = data.decode(errors="backslashreplace")
    if _SUMS.search(engine):  # the last digits of a floating-point sum depend on the order of merges
        text = _FRACTION.sub(lambda number: f"{float(number[0]):.12g}", text)
    return schema.names, Counter(tuple(line.split("\t")) for line in text.split("\n")[:-1])

"""Read a table or a subquery on several servers, and give the query all rows in one table."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace

from clickhouse_sim.sql.query.distributed.shards import Chosen, Remote
from clickhouse_sim.sql.query.mirror import definitions
from clickhouse_sim.sql.query.mirror.objects import Mirrored
from clickhouse_sim.sql.query.mirror.usage import needed_columns
from clickhouse_sim.sql.query.sources.sources import Source, source_on
from clickhouse_sim.sql.query.sources.system_views import is_built_in
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.text.references import TableName
from replica.api.errors import NotImplementedInModel
from replica.definition.sql_engine.port import Connection
from replica.definition.sql_engine.rows import describe
from replica.definition.sql_engine.syntax import Node, parse, parse_expressions, walk
from replica.protocol.quoting import backquote
from replica.schema import Column, TableSchema, parse_type

Stage = Callable[[Node, Context, Source], AbstractContextManager[tuple[Connection, str]]]

SHARD_NUMBER = "{shard number}"
"""As the expression of a hidden column, the number of the shard that a row comes from."""

_VIRTUAL = re.compile(r"_(part|partition|block)(_\w+)?|_sample_factor|_disk_name|_row_exists")
_OF_RESULT = re.compile(r"limit|offset|extremes|max_result_\w+|output_format_\w+")


@dataclass(frozen=True, slots=True)
class Gatherer:
    """Runs SELECTs on the `chosen` servers, for a query that has the `mentioned` names."""

    chosen: Chosen
    shard_count: int
    context: Context
    source: Source
    stage: Stage
    mentioned: Collection[str]

    @property
    def first(self) -> Source:
        return source_on(self.chosen[0][1], self.source)

    def columns(
        self, name: TableName, declared: TableSchema | None = None, *, whole: bool
    ) -> tuple[list[str], dict[str, str]]:
        """Return what `*` stands for, and the expressions of the other columns that the query may use.

        `declared` are the columns of a Distributed table, which replace those of its target `name`.
        """
        if is_built_in(name) and declared is None:
            return ["*"], {}
        clauses = {} if is_built_in(name) else self.first.describe(name).clauses
        schema = declared or self.first.describe(name).schema
        names = needed_columns(schema, self.mentioned)
        if declared is not None and any(schema.column(each).default_kind == "ALIAS" for each in names):
            names, whole = list(schema.stored.names), True
        others = [each for each in names if each not in schema.ordinary]
        if clauses.get("engine", "").endswith("MergeTree"):
            others += sorted(each for each in self.mentioned if _VIRTUAL.fullmatch(each) and each not in schema)
        others += [each for each in ("_database", "_table") if each in self.mentioned and each not in schema]
        visible = [each for each in schema.ordinary.names if whole or each in names]
        return list(map(backquote, visible)), {each: backquote(each) for each in others}

    def table(
        self,
        visible: Sequence[str],
        hidden: Mapping[str, str],
        tail: str,
        head: str = "",
        declared: TableSchema | None = None,
    ) -> Mirrored:
        """Return the rows of `head SELECT visible, hidden tail` on each server, with the `declared` types."""
        blocks: list[bytes] = []
        columns: list[Column] = []
        context = self._on_shard()
        for number, member in self.chosen:
            values = {key: f"toUInt32({number})" if text == SHARD_NUMBER else text for key, text in hidden.items()}
            extra = (
                text if text == backquote(key) else f"{text} AS {backquote(key)}" for key, text in values.items()
            )
            select = parse(f"{head} SELECT {', '.join([*visible, *extra])} {tail}")
            with self.stage(select, context, source_on(member, self.source, (number, self.shard_count))) as (
                connection,
                sql,
            ):
                columns = columns or [Column(name, parse_type(text)) for name, text in describe(connection, sql)]
                blocks.append(connection.query(sql, "Native").data)
        aliases: Iterable[Column] = ()
        if declared is not None:
            columns = [Column(c.name, declared.column(c.name).type) if c.name in declared else c for c in columns]
            if set(declared.stored.names) <= {each.name for each in columns}:
                aliases = (each for each in declared.columns if each.default_kind == "ALIAS")
        schema = TableSchema(tuple(definitions.hidden(each) if each.name in hidden else each for each in columns))
        definition = f"{definitions.column_list((*schema.columns, *aliases))} ENGINE = Memory"
        return Mirrored("TABLE", definition, schema, native=b"".join(blocks))

    def require_placed_by_key(self, remote: Remote, tail: str) -> None:
        """With optimize_skip_unused_shards, ClickHouse misses rows on a shard that their key does not select."""
        key, total = remote.sharding_key, sum(each.weight for each in remote.shards)
        if not (key and len(remote.shards) > 1 and self.context.is_on("optimize_skip_unused_shards")):
            return
        nodes = walk(parse_expressions(key)[0])
        if not any(each["type"] == "Identifier" and each["name"] in self.mentioned for each in nodes):
            return
        slot = f"if(byteSize({key}) <= 4, toUInt32({key}), toUInt64({key})) % {total}"  # createBlockSelector.cpp
        for number, member in self.chosen:
            first, end = (sum(each.weight for each in remote.shards[:at]) for at in (number - 1, number))
            select = parse(f"SELECT count() {tail} WHERE NOT ({slot} >= {first} AND {slot} < {end})")
            with self.stage(select, self._on_shard(), source_on(member, self.source, (number, self.shard_count))) as (
                connection,
                sql,
            ):
                if rows := int(connection.query(sql, "TSV").text or 0):
                    raise NotImplementedInModel(
                        f"optimize_skip_unused_shards is not supported while {remote.target} has {rows} rows on "
                        f"shard {number} that the key {key} sends elsewhere. ClickHouse would miss them: set it to 0"
                    )

    def _on_shard(self) -> Context:
        settings = {key: value for key, value in self.context.settings.items() if not _OF_RESULT.fullmatch(key)}
        return replace(self.context, settings=settings)

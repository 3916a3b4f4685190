"""clusterAllReplicas: read the table on each server, and give the query all rows in one table."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace

from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.mirror.objects import Mirrored
from clickhouse_sim.sql.query import definitions
from clickhouse_sim.sql.query.server_functions import is_server_call, is_shard_call, own_calls, replace_call
from clickhouse_sim.sql.query.sources import Source, source_on
from clickhouse_sim.sql.query.system_views import is_built_in
from clickhouse_sim.sql.query.usage import needed_columns
from clickhouse_sim.sql.references import Reference, identifier
from clickhouse_sim.sql.servers import Member
from clickhouse_sim.sql.setting_rules import refuse_settings
from clickhouse_sim.sql.znode_paths import ZOOKEEPER
from replica.api.errors import AllConnectionTriesFailed, NotImplementedInModel
from replica.protocol.quoting import backquote, string_literal
from replica.schema import Column, TableSchema, parse_type
from replica.sql_engine.port import Connection
from replica.sql_engine.rows import describe
from replica.sql_engine.syntax import Node, parse, to_sql

Stage = Callable[[Node, Context, Source], AbstractContextManager[tuple[Connection, str]]]

_VIRTUAL = re.compile(r"_(part|partition|block)(_\w+)?|_sample_factor|_disk_name|_row_exists")
_OF_RESULT = re.compile(r"limit|offset|extremes|max_result_\w+|output_format_\w+")
_READ_CLAUSES = ("final", "sample_size", "sample_offset")


def gathered(
    reference: Reference,
    mentioned: Collection[str],
    paths: Sequence[str],
    context: Context,
    source: Source,
    staged: Stage,
    *,
    whole: bool,
) -> Mirrored:
    """Return the table that replaces a cluster function. Changes the SELECT around it to fit.

    Each server applies FINAL and SAMPLE, and evaluates calls such as hostName(). Raises AllConnectionTriesFailed.
    """
    name, table = reference.name, reference.table_expression or {}
    refuse_settings("clusterAllReplicas", context.settings)
    if "prewhere" in reference.select and (table.get("final") or context.is_on("final")):
        raise NotImplementedInModel("PREWHERE with FINAL is not supported for clusterAllReplicas: use WHERE")
    read = {key: table.pop(key) for key in _READ_CLAUSES if key in table}
    plain = {"type": "TableExpression", "database_and_table_name": identifier(name.database, name.table), **read}
    plain["database_and_table_name"]["type"] = "TableIdentifier"
    tail = f"FROM {to_sql(plain)}"
    if name == ZOOKEEPER:
        tail += f" WHERE path IN ({', '.join(map(string_literal, paths))})" if paths else " WHERE path = '/' LIMIT 0"
    members = _members(reference, context, source)
    visible, hidden = _columns(reference, mentioned, source_on(members[0][1], source), whole=whole)
    shards = len(source.servers.members()) if reference.all_replicas else 1
    for call in own_calls(reference.select, lambda node: is_server_call(node) or is_shard_call(node)):
        text = to_sql({key: value for key, value in call.items() if key != "alias"})
        hidden[f"_{text}"] = {"shardnum": "{number}", "shardcount": f"toUInt32({shards})"}.get(
            call["name"].lower(), text
        )
        replace_call(call, identifier(f"_{text}"))
    settings = {key: value for key, value in context.settings.items() if not _OF_RESULT.fullmatch(key)}
    blocks: list[bytes] = []
    columns: list[Column] = []
    for number, member in members:
        values = {key: f"toUInt32({number})" if text == "{number}" else text for key, text in hidden.items()}
        extra = (text if text == backquote(key) else f"{text} AS {backquote(key)}" for key, text in values.items())
        select = parse(f"SELECT {', '.join([*visible, *extra])} {tail}")
        with staged(select, replace(context, settings=settings), source_on(member, source)) as (
            each,
            sql,
        ):
            columns = columns or [Column(column, parse_type(text)) for column, text in describe(each, sql)]
            blocks.append(each.query(sql, "Native").data)
    schema = TableSchema(tuple(definitions.hidden(each) if each.name in hidden else each for each in columns))
    definition = definitions.column_list((*schema.columns, *definitions.name_columns(name, schema, mentioned)))
    return Mirrored("TABLE", f"{definition} ENGINE = Memory", schema, native=b"".join(blocks))


def _columns(
    reference: Reference, mentioned: Collection[str], source: Source, *, whole: bool
) -> tuple[list[str], dict[str, str]]:
    """Return what `*` stands for, and the expressions of the other columns that the query may use."""
    hidden = {"_shard_num": "{number}"} if "_shard_num" in mentioned else {}
    if is_built_in(reference.name):
        return ["*"], hidden
    storage = source.describe(reference.name)
    schema, names = storage.schema, needed_columns(storage.schema, mentioned)
    others = [each for each in names if each not in schema.ordinary]
    if storage.clauses.get("engine", "").endswith("MergeTree"):
        others += sorted(each for each in mentioned if _VIRTUAL.fullmatch(each) and each not in schema)
    visible = [each for each in schema.ordinary.names if whole or each in names]
    hidden = {key: text for key, text in hidden.items() if key not in schema}
    return list(map(backquote, visible)), hidden | {each: backquote(each) for each in others}


def _members(reference: Reference, context: Context, source: Source) -> list[tuple[int, Member]]:
    """Return the servers to read with their shard numbers: clusterAllReplicas makes each replica a shard."""
    members = source.servers.members() if reference.all_replicas else [source.servers.local()]
    stopped = [each.name for each in members if not each.address]
    if stopped and not context.is_on("skip_unavailable_shards"):
        raise AllConnectionTriesFailed(
            f"Cannot read from {', '.join(stopped)}: not running. Start it, or set skip_unavailable_shards = 1"
        )
    return [(number, each) for number, each in enumerate(members, start=1) if each.address]

"""clusterAllReplicas: read the table on each server, and give the query all rows in one table."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace

import pyarrow as pa

from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.mirror.objects import Mirrored
from clickhouse_sim.sql.query import definitions
from clickhouse_sim.sql.query.server_functions import is_server_call, is_shard_call, own_calls, replace_call
from clickhouse_sim.sql.query.sources import SYSTEM, Source, source_on
from clickhouse_sim.sql.query.system_views import is_built_in
from clickhouse_sim.sql.query.usage import needed_columns
from clickhouse_sim.sql.references import Reference, identifier, lookups, references
from clickhouse_sim.sql.servers import Member
from clickhouse_sim.sql.setting_rules import refuse_settings
from clickhouse_sim.sql.temporary.names import TEMPORARY_DATABASE
from clickhouse_sim.sql.znode_paths import ZOOKEEPER
from replica.api.errors import AllConnectionTriesFailed, NotImplementedInModel, UnknownDatabase, UnknownTable
from replica.protocol.quoting import backquote, string_literal
from replica.schema import Column, TableSchema, parse_type
from replica.sql_engine.port import Connection
from replica.sql_engine.rows import describe
from replica.sql_engine.syntax import Node, children, parse, string_of, subtrees, to_sql, walk

Stage = Callable[[Node, Context, Source], AbstractContextManager[tuple[Connection, str]]]

_VIRTUAL = re.compile(r"_(part|partition|block)(_\w+)?|_sample_factor|_disk_name|_row_exists")
_OF_RESULT = re.compile(r"limit|offset|extremes|max_result_\w+|output_format_\w+")
_OF_INDEX = re.compile(r"indexHint|has(Any|All)?Tokens?\w*|hasPhrase")
_OF_INITIATOR = (SYSTEM, TEMPORARY_DATABASE, "information_schema", "INFORMATION_SCHEMA")
_USE_A_VIEW = "put the SELECT into a view on each server, and read that with clusterAllReplicas"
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
    _refuse_index_calls(reference, source_on(members[0][1], source))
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


def _refuse_index_calls(reference: Reference, source: Source) -> None:
    """The gathered rows have no indices, on which the results of these functions depend."""
    calls = own_calls(
        reference.select, lambda n: n.get("type") == "Function" and bool(_OF_INDEX.fullmatch(n["name"]))
    )
    for call in () if reference.name.database in _OF_INITIATOR else calls:
        elements = source.describe(reference.name).clauses.get("mirror_elements", " TYPE text")
        if call["name"] == "indexHint" or " TYPE text" in elements:
            raise NotImplementedInModel(f"{call['name']} is not supported for clusterAllReplicas: {_USE_A_VIEW}")


def require_same_tables(reference: Reference, tree: Node, context: Context, source: Source) -> None:
    """Refuse a SELECT that joins or looks up a user's table whose rows differ between the servers.

    In ClickHouse each server reads its own, and here the query reads the local one.
    """
    tables = children(reference.select, "tables")
    if not reference.all_replicas or tables[0].get("table_expression") is not reference.table_expression:
        return
    sent, waiting = set(), [reference.select]
    common = {node["name"]: node for node in walk(tree) if node["type"] == "WithElement"}
    while waiting:
        node = waiting.pop()
        is_global = node.get("type") == "Function" and node["name"].startswith("global")
        if id(node) not in sent and not is_global and node.get("table_join", {}).get("locality") != "GLOBAL":
            sent.add(id(node))
            below = (each for each in subtrees(node) if each.get("type") != "WithElement")
            waiting += [*below, *filter(None, [common.get(str(node.get("name")))])]
    found = [each for each in references(tree, context.database) if id(each.node) in sent]
    names = {each.name for each in found if each.node["type"] != "Function"}
    names |= {name for _, name in lookups(reference.select, context.database, string_of)}
    for name in sorted(each for each in names if each.database not in _OF_INITIATOR):
        try:
            columns = source.describe(name).schema.stored
        except (UnknownTable, UnknownDatabase):
            continue  # a column after IN, or an error that the query reports
        first, *others = (source.scan(name, columns, (), each) for _, each in _members(reference, context, source))
        if not all(each.equals(first) or _counted(each) == _counted(first) for each in others):
            raise NotImplementedInModel(
                f"{name} differs between the servers, so clusterAllReplicas cannot use the local one for all: "
                f"write GLOBAL IN or GLOBAL JOIN, or {_USE_A_VIEW}"
            )


def _counted(rows: pa.Table) -> Counter[str]:
    return Counter(map(repr, rows.to_pylist()))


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
    others += [each for each in ("_database", "_table") if each in mentioned and each not in schema]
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

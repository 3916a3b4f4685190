"""Implementation of `chsim block-id`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from typing import Any

import click

from clickhouse_sim.cli.actions.insert import FileInsert, require_usable
from clickhouse_sim.cli.output.messages import narrate, row_count
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.formats.files import format_of
from clickhouse_sim.formats.sql_text import read_sql
from clickhouse_sim.formats.text import UndecodableText
from clickhouse_sim.inspector.block_ids import BlockId, differences_from_clickhouse, ids_of_block
from clickhouse_sim.inspector.sources.session import with_session
from clickhouse_sim.sql.statements.insert.inserted_table import parse_inserted_table
from coordinator.api import NoNode, Session
from replica.api.commands import CreateTable
from replica.api.errors import BadArguments, ClickHouseError
from replica.definition.metadata.table_structure import TableStructure
from replica.protocol.macros import expanded_where_known
from replica.protocol.plurals import counted
from replica.protocol.znodes import TableZnodes
from replica.schema.types.moments import uses_server_zone

# Ids of other schemes, under which older ClickHouse knows blocks.
_LEGACY = ("blocks", "async_blocks")
_MOST_PIECES = 128


@dataclass(frozen=True, slots=True)
class Check:
    """Where ids are looked for: `path` instead of that in the DDL, whose macros are filled in otherwise."""

    address: str
    path: str | None
    macros: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class _Found:
    """What the znodes say of one id: the part that holds its rows, and when it got there (UTC)."""

    part: str
    since: datetime


def run_block_id(request: FileInsert, ddl: Path, check: Check | None, renderer: Renderer) -> None:
    """Print the ids of the file's blocks and where they are stored."""
    require_usable(request)
    definition = _definition(ddl)
    structure = TableStructure.from_definition(definition)
    root = None if check is None else _root(check, definition)
    ids = _ids(request, structure)
    if check is None or root is None:
        with renderer.records() as print_record:
            for number, each in ids:
                print_record(_values(number, each), _sentence(number, each))
        return
    missing = _report_checked(list(ids), check.address, root, renderer)
    if missing and (names := [column.name for column in structure.schema.columns if uses_server_zone(column.type)]):
        narrate(
            f"The ids assume the server time zone UTC for {', '.join(names)}. If the server has another, name it in "
            f"{ddl.name}, as in DateTime('Europe/Berlin')."
        )


def _report_checked(ids: list[tuple[int, BlockId]], address: str, root: str, renderer: Renderer) -> int:
    """Print where each id is stored, and return the number of those that were not found."""

    async def look(session: Session) -> tuple[list[_Found | None], dict[str, int]]:
        await _require_table(session, root)
        nodes = TableZnodes(root)
        return [await _found(session, nodes, each) for _, each in ids], await _legacy(session, root)

    found, legacy = with_session(address, look)
    with renderer.records() as print_record:
        for (number, each), there in zip(ids, found, strict=True):
            print_record(_values(number, each) | _whereabouts(there), f"{_sentence(number, each)}  {_fate(there)}")
    known = sum(there is not None for there in found)
    narrate(f"{known} of {counted(len(ids), 'id')} found in {root}/deduplication_hashes.")
    if all(number == 0 for number, _ in ids):
        _report_renumbered(
            [each for (_, each), there in zip(ids, found, strict=True) if there is None], address, root
        )
    for folder, count in legacy.items():
        narrate(
            f"{root}/{folder} has {counted(count, 'id')} from an older ClickHouse, which hashed blocks differently. "
            "These rows cannot be checked against that directory."
        )
    return len(ids) - known


def _report_renumbered(missing: list[BlockId], address: str, root: str) -> None:
    """A server that read the file in more chunks gave its single block a higher number."""
    nodes = TableZnodes(root)

    async def look(session: Session) -> None:
        for each in missing:
            others = {number: each.renumbered(number) for number in range(1, _MOST_PIECES)}
            answers = await session.get_many([nodes.deduplication_hash(other) for other in others.values()])
            for (number, other), answer in zip(others.items(), answers, strict=True):
                if answer is not None:
                    part = answer[0].decode("utf-8", "backslashreplace")
                    narrate(f"The same rows exist as block {number} of an INSERT: {other}, in part {part}.")

    if missing:
        with_session(address, look)


def _ids(request: FileInsert, structure: TableStructure) -> Iterator[tuple[int, BlockId]]:
    warn_once = cache(lambda sentence: narrate(f"Warning: {sentence}"))
    is_columnar = format_of(request.file, request.reading) in ("parquet", "arrow")
    try:
        for number, block in enumerate(request.blocks(structure.schema)):
            if not request.token:
                for name, reason in differences_from_clickhouse(block, structure.schema, is_columnar=is_columnar):
                    warn_once(f"ClickHouse may compute other ids because of column {name!r}: {reason}. Use --token.")
            for each in ids_of_block(structure, block, number, request.token):
                yield number, each
    except ClickHouseError as error:
        raise type(error)(f"{request.source}: {error.message}") from None


def _definition(ddl: Path) -> CreateTable:
    """The one CREATE TABLE that the file has."""
    try:
        with ddl.open("rb") as source:
            return parse_inserted_table(read_sql(source))
    except UndecodableText as problem:
        raise click.UsageError(f"{ddl.name}: {problem.message}.") from None
    except ClickHouseError as error:
        raise type(error)(f"{ddl.name}: {error.message}") from None


def _root(check: Check, definition: CreateTable) -> str:
    """The path of the table. Raises UsageError while a macro in it has no value."""
    known = {"database": definition.database, "table": definition.table}
    if definition.uuid:
        known["uuid"] = definition.uuid
    if not (check.path or definition.zookeeper_path):
        raise click.UsageError("the table's ENGINE has no ZooKeeper path: specify --path.")
    root = expanded_where_known(check.path or definition.zookeeper_path, known | dict(check.macros)).rstrip("/")
    if "{" in root:
        raise click.UsageError(f"{root} has an undefined macro: specify --macro NAME=VALUE or --path.")
    if not root.startswith("/"):
        raise click.UsageError(f"{root!r} is not a znode path: it must start with a slash.")
    return root


async def _require_table(session: Session, root: str) -> None:
    if await session.exists(f"{root}/metadata") is None:
        raise BadArguments(f"There is no replicated table at {root}")


async def _found(session: Session, nodes: TableZnodes, each: BlockId) -> _Found | None:
    try:
        data, stat = await session.get(nodes.deduplication_hash(each.block_id))
    except NoNode:
        return None
    since = datetime.fromtimestamp(stat.ctime // 1000, UTC).replace(tzinfo=None)
    return _Found(data.decode("utf-8", "backslashreplace"), since)


async def _legacy(session: Session, root: str) -> dict[str, int]:
    counts = {}
    for folder in _LEGACY:
        stat = await session.exists(f"{root}/{folder}")
        if stat is not None and stat.num_children:
            counts[folder] = stat.num_children
    return counts


def _values(number: int, each: BlockId) -> dict[str, Any]:
    return {
        "block": number,
        "rows": each.rows,
        "partition_id": each.partition_id,
        "block_id": each.block_id,
        "identity": each.identity,
    }


def _whereabouts(there: _Found | None) -> dict[str, Any]:
    if there is None:
        return {"known": False, "part": None, "since": None}
    return {"known": True, "part": there.part, "since": there.since}


def _sentence(number: int, each: BlockId) -> str:
    return f"block {number:>4} {row_count(each.rows, 10)}  {each.block_id}"


def _fate(there: _Found | None) -> str:
    return "not known" if there is None else f"as {there.part} since {there.since} UTC"

"""Write and load snapshot files, and load dumps and exports of `system.zookeeper`.

A snapshot is JSON lines: a header with the number of znodes, then one record per znode.
"""

from __future__ import annotations

import csv
import gzip
import io
import json
import lzma
import re
import tempfile
import zlib
from collections.abc import Iterable, Iterator
from dataclasses import asdict, replace
from itertools import chain
from pathlib import Path
from typing import Any

from clickhouse_sim.formats.text import text_of
from clickhouse_sim.inspector.errors import InvalidSource
from clickhouse_sim.inspector.sources.secrets import hide_secrets
from clickhouse_sim.inspector.sources.shapes import is_table, structure_of
from clickhouse_sim.inspector.sources.snapshot import NOT_RECORDED, Row, Snapshot, Structure, child_of, is_root
from clickhouse_sim.inspector.sources.system_tables import server_report
from clickhouse_sim.inspector.sources.znode_records import from_record, milliseconds, normalised, to_record
from replica.api.errors import ClickHouseError
from replica.protocol.quoting import unescape

FORMAT_VERSION = 1
_MAGIC = "chsim_snapshot"

_SEPARATORS = re.compile(r"\s*")
_HEADER = re.compile(r"^(?!\s*[\[{])(?=.*\bpath\b)(?=.*\bvalue(_hex)?\b).*", re.MULTILINE | re.IGNORECASE)


def snapshot_lines(snapshot: Snapshot) -> Iterator[bytes]:
    header = {
        _MAGIC: FORMAT_VERSION,
        "time": snapshot.time,
        "is_time_estimated": snapshot.is_time_estimated,
        "scope": snapshot.scope,
        "znodes": len(snapshot.nodes),
        "unsearched": snapshot.unsearched,
        "structures": snapshot.structures,
        "is_partial": snapshot.is_partial,
        "changed": snapshot.changed,
        "unsettled": snapshot.unsettled,
        "newer": snapshot.newer,
        "is_from_sql": snapshot.is_from_sql,
        "servers": [asdict(server) for server in snapshot.servers],
    }
    for record in chain([header], (to_record(path, snapshot.nodes[path]) for path in sorted(snapshot.nodes))):
        yield f"{json.dumps(record, separators=(',', ':'))}\n".encode()


def save(snapshot: Snapshot, path: Path) -> None:
    """Replace the file atomically. Only its owner can read it. A name ending in `.gz` is compressed."""
    content = b"".join(snapshot_lines(snapshot))
    content = gzip.compress(content, 6) if path.suffix == ".gz" else content
    if path.exists() and not path.is_file():  # a pipe or a device
        path.write_bytes(content)
        return
    path = path.resolve()
    with tempfile.TemporaryDirectory(dir=path.parent) as folder:
        draft = Path(folder, path.name)
        draft.write_bytes(content)
        draft.chmod(0o600)
        draft.replace(path)


def load(path: Path) -> Snapshot:
    """Raises InvalidSource and OSError."""
    try:
        return parse(records(path.read_bytes()))
    except (ValueError, ClickHouseError) as error:
        reason = str(error).rstrip(".")
    except (KeyError, TypeError, AttributeError, OverflowError, RecursionError):
        reason = "it does not have the structure of a snapshot"
    raise InvalidSource(
        f"cannot load {path}: {reason}. Write a new one with `chsim snapshot -o FILE`, or export all columns of "
        "system.zookeeper in the format JSONEachRow, with asterisk_include_materialized_columns = 1."
    )


def parse(content: Iterable[Any]) -> Snapshot:
    """Build a snapshot from the records of a file."""
    rest = iter(content)
    first = next(rest, None)
    if first is None:
        raise ValueError("it has no znodes")
    is_own = isinstance(first, dict) and _MAGIC in first
    snapshot = _own(first, rest) if is_own else _exported(chain([first], rest))
    snapshot.tables = sorted(path for path, node in snapshot.nodes.items() if is_table(node.children))
    _add_structures(snapshot)
    hide_secrets(snapshot)
    return snapshot


def _add_structures(snapshot: Snapshot) -> None:
    """Look everywhere but inside tables and the logs of databases, which have the shapes of other structures."""
    paths, tables = list(filter(is_root, snapshot.nodes)), set(snapshot.tables)
    for path in paths:
        if path in tables:
            continue
        names = snapshot.nodes[path].children
        if structure := structure_of(path, names):
            snapshot.structures[path] = structure
        if structure in (Structure.DDL_QUEUE, Structure.DATABASE):
            snapshot.ddl_logs.append(path)
        paths += [child_of(path, name) for name in names if (structure, name) != (Structure.DATABASE, "log")]


def _own(header: Row, content: Iterable[Any]) -> Snapshot:
    if header[_MAGIC] != FORMAT_VERSION:
        raise ValueError(f"its format version is {header[_MAGIC]!r}, and this release reads {FORMAT_VERSION}")
    snapshot = Snapshot(
        milliseconds(header, "time") / 1000,
        servers=[
            replace(
                server_report(str(each["name"]), each["rows"]),
                error=str(each["error"]),
                is_down=bool(each["is_down"]),
                unread={table: str(reason) for table, reason in each.get("unread", {}).items()},
                on_disk=[
                    {"database": str(row["database"]), "table": str(row["table"]), "parts": [*map(str, row["parts"])]}
                    for row in each.get("on_disk", ())
                ],
                verified=[
                    {key: str(row[key]) for key in ("database", "table", "name")}
                    | {"is_damaged": bool(row["is_damaged"])}
                    for row in each.get("verified", ())
                ],
                not_loaded=[
                    {key: str(row[key]) for key in ("database", "table", "error", "replica")}
                    for row in each.get("not_loaded", ())
                ],
                too_large=None if each.get("too_large") is None else list(map(str, each["too_large"])),
            )
            for each in header["servers"]
        ],
        unsearched={path: str(reason) for path, reason in header["unsearched"].items()},
        scope=str(header["scope"]),
        is_time_estimated=bool(header["is_time_estimated"]),
        structures={
            path: Structure(name) if name in tuple(Structure) else Structure.OTHER  # a later release may know more
            for path, name in header.get("structures", {}).items()
        },
        is_partial=bool(header.get("is_partial", True)),
        changed=None if header.get("changed") is None else sorted(map(str, header["changed"])),
        unsettled=list(map(str, header.get("unsettled", ()))),
        newer=list(map(str, header.get("newer", ()))),
        is_from_sql=bool(header.get("is_from_sql")),
    )
    _add_nodes(snapshot, content)
    if len(snapshot.nodes) != header["znodes"]:
        raise ValueError(f"it is truncated or edited: it has {len(snapshot.nodes)} of {header['znodes']} znodes")
    snapshot.link()
    return snapshot


def _exported(content: Iterable[Any]) -> Snapshot:
    snapshot = Snapshot(0, is_partial=True)
    _add_nodes(snapshot, content)
    if not snapshot.time:
        snapshot.is_time_estimated = True
        snapshot.time = max(node.stat.mtime for node in snapshot.nodes.values()) / 1000
    snapshot.link()
    for path, node in snapshot.nodes.items():
        if len(node.children) < node.stat.num_children:
            node.gap = f"the file has {len(node.children)} of {node.stat.num_children} children"
        elif node.gap == NOT_RECORDED and (is_table(node.children) or structure_of(path, node.children)):
            node.gap = ""  # an export of `path LIKE '/table%'` has the children of /table but not its own row
    return snapshot


def _add_nodes(snapshot: Snapshot, content: Iterable[Any]) -> None:
    for number, raw in enumerate(content, 1):
        try:
            record = normalised(raw)
            path, node = from_record(record)
            if not record.get("name") and path in snapshot.nodes:
                raise ValueError(f"{path} appears twice; an export needs the column name")
            if "now" in record and not snapshot.time:
                snapshot.time = milliseconds(record, "now") / 1000
        except ValueError as error:
            raise ValueError(f"znode record {number}: {error}") from None
        snapshot.nodes[path] = node


# --- splitting JSON, JSON lines, CSV or TSV into records -----------------------------------------------------


def records(content: bytes) -> Iterator[Any]:
    """Yield the records. Bytes that are not UTF-8 become surrogates. Raises ValueError and CannotParseText."""
    # An export of system.zookeeper has the binary values of znodes, such as checksums, unescaped.
    text = text_of(_decompressed(content), errors="surrogateescape").lstrip("\r\n ")
    if not text:
        raise ValueError("the file is empty")
    return _json_records(text) if text.lstrip()[:1] in "[{" else _delimited_records(text)


def _decompressed(content: bytes) -> bytes:
    try:
        if content.startswith(b"\x1f\x8b"):
            return gzip.decompress(content)
        return lzma.decompress(content) if content.startswith(b"\xfd7zXZ") else content
    except (OSError, EOFError, zlib.error, lzma.LZMAError):
        raise ValueError("its compressed data is truncated or corrupted") from None


def _json_records(text: str) -> Iterator[Any]:
    decoder, position = json.JSONDecoder(), 0
    while (blank := _SEPARATORS.match(text, position)) and blank.end() < len(text):
        try:
            value, position = decoder.raw_decode(text, blank.end())
        except json.JSONDecodeError as error:
            raise ValueError(f"invalid or truncated JSON at line {error.lineno}, column {error.colno}") from None
        match value:
            case {"exception": message}:
                raise ValueError(f"the query that exported it failed: {message}")
            case {"meta": list(columns), "data": [list(), *_] as rows}:  # JSONCompact
                yield from (dict(zip((each["name"] for each in columns), row, strict=True)) for row in rows)
            case {"data": list(items)} | list(items):
                yield from items
            case _:
                yield value


def _delimited_records(text: str) -> Iterator[Row]:
    header = _HEADER.search(text[:4096])
    if header is None:
        raise ValueError("it is neither JSON nor a table whose header names the columns path and value")
    delimiter = max("\t,;|", key=header[0].count)
    text = text[header.start() :]
    csv.field_size_limit(max(csv.field_size_limit(), len(text)))
    # Where line ends were converted, so were those inside quoted values.
    lines = io.StringIO(text, newline=None if "\r" in header[0] else "")
    reader = csv.reader(lines, delimiter=delimiter, skipinitialspace=f"{delimiter} " in header[0])
    try:
        names = [name.strip() for name in next(reader)]
        rows = [(reader.line_num, row) for row in reader if any(map(str.strip, row)) and row != names]
    except csv.Error as error:
        raise ValueError(f"line {reader.line_num}: {error}") from None
    # Every table has values with line breaks. TabSeparated escapes them, and a spreadsheet keeps the escapes.
    is_escaped = not any("\n" in value for _, row in rows for value in row)
    for number, row in rows:
        if len(row) < len(names) or any(row[len(names) :]):
            raise ValueError(f"line {number} has {len(row)} fields instead of {len(names)}")
        record = dict(zip(names, map(unescape, row) if is_escaped else row, strict=False))
        if record.get("path") != "String":  # the second line of the WithNamesAndTypes formats
            yield record

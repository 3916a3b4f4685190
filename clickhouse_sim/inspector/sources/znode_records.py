"""A znode as a record: in a snapshot, in a JSON dump, or as a row of `system.zookeeper`."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import lru_cache
from typing import Any

from clickhouse_sim.inspector.sources.snapshot import Node, Row, child_of, is_path, split_keeper
from coordinator.api import Stat

_STAT_KEYS = (
    *("czxid", "mzxid", "ctime", "mtime", "version", "cversion", "aversion"),
    *("ephemeralOwner", "dataLength", "numChildren", "pzxid"),
)
_YEAR_1971 = 31_536_000  # smaller numbers are a spreadsheet's day counts
_YEAR_3000 = 32_503_680_000


def to_record(path: str, node: Node) -> Row:
    record: Row = {"path": path, "gap": node.gap} if node.gap else {"path": path}
    if node.data is None:
        return record
    try:
        record["value"] = node.data.decode()
    except UnicodeDecodeError:
        record |= {"value": node.data.hex(), "encoding": "hex"}
    return record | dict(zip(_STAT_KEYS, node.stat, strict=True))


def normalised(record: object) -> Row:
    """Return the record with its keys in lower case and without separators. Raises ValueError."""
    if not isinstance(record, dict):
        raise ValueError("it is not an object")
    return {_key(key): value for key, value in record.items()}


@lru_cache(maxsize=256)
def _key(name: str) -> str:
    return "".join(filter(str.isalnum, name.lower()))


def from_record(record: Row) -> tuple[str, Node]:
    """Decode a normalised record. With a `name`, its `path` is the parent's. Raises ValueError."""
    path = _text(record, "path")
    if not is_path(path):
        raise ValueError(f"the path {path[:100]!r} does not start with a slash")
    if "name" in record:
        path = child_of(path, _text(record, "name"))
    keeper, path = split_keeper(path)
    path = "/" + "/".join(filter(None, path.split("/")))
    if keeper:
        path = f"{keeper}:{path}".rstrip("/")
    gap = _text(record, "gap") if "gap" in record else ""
    if gap and "value" not in record:
        return path, Node(gap=gap)
    data = _value(record)
    numbers = (
        milliseconds(record, key) if key.endswith("time") else _integer(record, key) for key in map(_key, _STAT_KEYS)
    )
    stat = Stat(*numbers)
    return path, Node(data, stat if stat.data_length else stat._replace(data_length=len(data)), gap=gap)


def milliseconds(record: Row, key: str) -> int:
    """Read Unix seconds, milliseconds or ISO 8601 text. Text without a time zone is taken as UTC."""
    if key not in record:
        raise ValueError(f"{key} is missing")
    text = str(record[key]).strip()
    try:
        if text.replace(".", "", 1).isdecimal():
            if 0 < (number := float(text)) < _YEAR_1971:
                raise ValueError(text)
            seconds = number if number < _YEAR_3000 else number / 1000
        else:
            time = datetime.fromisoformat(text.replace("0000-00-00", "1970-01-01"))
            seconds = time.replace(tzinfo=time.tzinfo or UTC).timestamp()
        if seconds < _YEAR_3000:
            return max(0, round(seconds * 1000))
    except ValueError:
        pass
    raise ValueError(f"{key} is {text[:50]!r}, not Unix time or a time such as 2026-11-30 16:38:14")


def _value(record: Row) -> bytes:
    if "valuehex" in record:
        return bytes.fromhex(_text(record, "valuehex"))
    text, encoding = _text(record, "value"), record.get("encoding", "utf-8")
    if encoding not in ("hex", "utf-8"):
        raise ValueError(f"the encoding {encoding!r} is neither utf-8 nor hex")
    return bytes.fromhex(text) if encoding == "hex" else text.encode("utf-8", "surrogateescape")


def _text(record: Row, key: str) -> str:
    value = record.get(key)
    if not isinstance(value, str):
        raise ValueError(f"{key} is {'not a string' if key in record else 'missing'}")
    return value


def _integer(record: Row, key: str) -> int:
    if key == "numchildren" and key not in record:
        raise ValueError("numChildren is missing, so an incomplete export could not be detected")
    value: Any = record.get(key, 0)
    try:
        return int(value) if not isinstance(value, str) else int(float(value)) if "." in value else int(value, 0)
    except (ValueError, TypeError, OverflowError):
        raise ValueError(f"{key} is {value!r:.50}, not an integer") from None

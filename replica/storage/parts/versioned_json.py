"""Encode and decode JSON files with a format version and a checksum, so that damaged or newer ones are refused.

Both keys are optional on reading: a file without `format_version` has version 1, and one without `checksum` is not
verified. The checksum covers the values, not their spelling, so reformatting a file keeps it valid. Callers must
refuse unknown keys, or damage to the name of either key would go unnoticed.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Mapping
from typing import Any


class NewerFormat(Exception):
    """The file was written by a later release. The message continues a sentence that starts with its name."""


def encode(record: Mapping[str, Any], version: int) -> bytes:
    versioned = {"format_version": version, **record}
    return json.dumps({**versioned, "checksum": _checksum(versioned)}).encode()


def decode(data: bytes, newest_version: int) -> dict[str, Any]:
    """Return the record without its version and checksum. Raises NewerFormat, and ValueError for damage."""
    try:
        record = json.loads(data)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None
    if not isinstance(record, dict):
        raise ValueError("it is not a JSON object")
    version = record.get("format_version", 1)
    if type(version) is not int or version < 1:
        raise ValueError(f"format_version {version!r} is invalid")
    if version > newest_version:
        raise NewerFormat(
            f"has format version {version}, but this release reads only up to version {newest_version}. "
            "Nothing was changed. Open it with a newer release of clickhouse-sim"
        )
    if "checksum" in record and record.pop("checksum") != _checksum(record):
        raise ValueError('the checksum does not match; if you edited the file, remove its "checksum" key')
    record.pop("format_version", None)
    return record


def _checksum(record: Mapping[str, Any]) -> str:
    return f"{zlib.crc32(json.dumps(record, sort_keys=True).encode()):08x}"

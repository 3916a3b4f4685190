"""Kept for programs written against release 0.2.0. The endpoints use `sql/query/native_blocks.py` instead."""

from __future__ import annotations

from collections.abc import Sequence

from clickhouse_sim.formats.native.binary import strings


def with_zones(block: bytes, columns: Sequence[tuple[str, str]]) -> bytes:
    """Return a Native block with the full types of its (name, type) columns.

    A column is left without its zone if the bytes of its header also occur in the data, which must not change.
    """
    for name, type_text in dict(columns).items():
        header = strings(name, "DateTime")
        if type_text.startswith("DateTime(") and block.count(header) == columns.count((name, type_text)):
            block = block.replace(header, strings(name, type_text))
    return block

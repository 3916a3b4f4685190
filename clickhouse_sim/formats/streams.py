"""Undo a file's compression while it is read."""

from __future__ import annotations

import io
from collections.abc import Iterator
from itertools import chain
from typing import BinaryIO

import pyarrow as pa

from clickhouse_sim.formats.chunked_file import arriving_chunks, as_file
from replica.api.errors import BadArguments, CannotDecompress

_COMPRESSIONS = {
    b"\x1f\x8b": "gzip",
    b"\x28\xb5\x2f\xfd": "zstd",
    b"\x04\x22\x4d\x18": "lz4",
    b"\x50\x2a\x4d\x18": "zstd",  # a skippable frame, which pzstd writes first
}


def prepended(head: bytes, source: BinaryIO) -> BinaryIO:
    """Return a stream of `head` followed by the rest of the source."""
    return as_file(chain([head], arriving_chunks(source)))


def peeked(source: BinaryIO, size: int) -> tuple[bytes, BinaryIO]:
    """Return the first bytes, and a stream that still begins with them."""
    head = source.read(size)
    if not source.seekable():
        return head, prepended(head, source)
    source.seek(-len(head), io.SEEK_CUR)
    return head, source


def decompressed(source: BinaryIO) -> BinaryIO:
    """Recognize the compression by the first bytes. Reads raise CannotDecompress."""
    head, source = peeked(source, 4)
    if head in (b"PK\3\4", b"\xd0\xcf\x11\xe0"):
        raise BadArguments("the file is a ZIP archive or a workbook: extract it, or save it as CSV")
    codec = next((codec for mark, codec in _COMPRESSIONS.items() if head.startswith(mark)), None)
    return source if codec is None else as_file(_decompress(source, codec))


def _decompress(source: BinaryIO, codec: str) -> Iterator[bytes]:
    try:
        with pa.CompressedInputStream(prepended(b"", source), codec) as stream:  # it closes what it is given
            yield from arriving_chunks(stream)
    except (OSError, pa.ArrowInvalid) as problem:
        raise CannotDecompress(f"the {codec} data is truncated or corrupted: {problem}") from None

"""Undo a file's compression and text encoding while it is read."""

from __future__ import annotations

import codecs
import io
from collections.abc import Iterator
from functools import partial
from itertools import chain
from typing import BinaryIO

import pyarrow as pa

from clickhouse_sim.formats.chunked_file import as_file
from replica.api.errors import BadArguments, CannotDecompress, CannotParseText

_READ_BYTES = 1 << 20
_COMPRESSIONS = {
    b"\x1f\x8b": "gzip",
    b"\x28\xb5\x2f\xfd": "zstd",
    b"\x04\x22\x4d\x18": "lz4",
    b"\x50\x2a\x4d\x18": "zstd",  # a skippable frame, which pzstd writes first
}
_ENCODINGS = {  # the mark of UTF-32LE begins with that of UTF-16LE
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}


def prepended(head: bytes, source: BinaryIO) -> BinaryIO:
    """Return a stream of `head` followed by the rest of the source."""
    return as_file(chain([head], _pieces(source)))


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


def as_utf8(source: BinaryIO) -> BinaryIO:
    """Remove a byte order mark, and convert the encoding that it names. Reads raise CannotParseText."""
    head = source.read(4)
    source = prepended(head.removeprefix(codecs.BOM_UTF8), source)
    encoding = next((encoding for mark, encoding in _ENCODINGS.items() if head.startswith(mark)), None)
    if [byte == 0 for byte in head] in ([False, True] * 2, [True, False] * 2):
        encoding = "utf-16-le" if head[0] else "utf-16-be"
    return source if encoding is None else as_file(_recode(source, encoding))


def _pieces(source: BinaryIO) -> Iterator[bytes]:
    return iter(partial(getattr(source, "read1", source.read), _READ_BYTES), b"")


def _decompress(source: BinaryIO, codec: str) -> Iterator[bytes]:
    try:
        with pa.CompressedInputStream(prepended(b"", source), codec) as stream:  # it closes what it is given
            yield from _pieces(stream)
    except (OSError, pa.ArrowInvalid) as problem:
        raise CannotDecompress(f"the {codec} data is truncated or corrupted: {problem}") from None


def _recode(source: BinaryIO, encoding: str) -> Iterator[bytes]:
    try:
        yield from (text.encode() for text in codecs.iterdecode(_pieces(source), encoding))
    except UnicodeError as problem:
        raise CannotParseText(f"the file begins as {encoding.upper()}, but {problem}. Save it as UTF-8") from None

"""Streaming Content-Encoding of requests and responses (`CompressionMethod.cpp`)."""

from __future__ import annotations

import io
import lzma
import re
import zlib
from collections.abc import Iterable, Iterator

import pyarrow as pa

from clickhouse_sim.formats.chunked_file import CHUNK_BYTES, as_file, chunks_of
from replica.api.errors import CannotDecompress, NotImplementedInModel

ENCODINGS = ("zstd", "br", "lz4", "gzip", "deflate", "xz", "bz2")  # in ClickHouse's order of preference
_ARROW_NAMES = {"br": "brotli", "deflate": "gzip"}  # Arrow's gzip reader also detects zlib streams
_ALIASES = {"gz": "gzip", "brotli": "br", "lzma": "xz", "zst": "zstd", "none": ""}  # in requests only
_LEVEL = 3
_XZ_MEMORY_BYTES = 2**29
_REFUSED = re.compile(r";q=0(\.0*)?$")


def preferred_encoding(accept_encoding: str) -> str:
    """Return the best encoding that an Accept-Encoding header allows, or an empty string."""
    items = accept_encoding.lower().replace(" ", "").split(",")
    accepted = {item.partition(";")[0] for item in items if not _REFUSED.search(item)}
    return next((name for name in ENCODINGS if name in accepted), "")


def decoded(chunks: Iterable[bytes], encoding: str) -> Iterator[bytes]:
    """Decompress in chunks of bounded size. Raises CannotDecompress, also for a stream that ends early."""
    encoding = _ALIASES.get(encoding, encoding)
    if encoding in ("", "identity"):
        yield from chunks
        return
    if encoding not in ENCODINGS:
        raise NotImplementedInModel(f"Unknown Content-Encoding: use one of {', '.join(ENCODINGS)}")
    try:
        if encoding == "xz":
            yield from _from_xz(chunks)
        else:
            with pa.CompressedInputStream(as_file(chunks), _ARROW_NAMES.get(encoding, encoding)) as file:
                yield from chunks_of(file)
    except (OSError, EOFError, lzma.LZMAError, pa.ArrowException) as problem:
        raise CannotDecompress(f"The request body is not valid {encoding}: {problem}") from None


def _from_xz(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """`lzma.open` would silently skip a corrupted stream after the first."""
    unpacker = lzma.LZMADecompressor(memlimit=_XZ_MEMORY_BYTES)
    for chunk in chunks:
        rest = chunk
        while rest or not (unpacker.eof or unpacker.needs_input):
            if unpacker.eof:
                unpacker = lzma.LZMADecompressor(memlimit=_XZ_MEMORY_BYTES)
            yield unpacker.decompress(rest, CHUNK_BYTES)
            rest = unpacker.unused_data
    if not unpacker.eof:
        raise EOFError("the stream is truncated")


def encoded(chunks: Iterable[bytes], encoding: str) -> Iterator[bytes]:
    """Compress to a single stream. An empty `encoding` changes nothing."""
    if not encoding:
        yield from chunks
    elif encoding in ("gzip", "deflate", "xz"):
        window = zlib.MAX_WBITS + (16 if encoding == "gzip" else 0)
        packer = lzma.LZMACompressor(preset=_LEVEL) if encoding == "xz" else zlib.compressobj(_LEVEL, wbits=window)
        yield from map(packer.compress, chunks)
        yield packer.flush()
    else:
        sink = _Sink()
        with pa.CompressedOutputStream(sink, _ARROW_NAMES.get(encoding, encoding)) as stream:
            for chunk in chunks:
                stream.write(chunk)
                stream.flush()
                yield sink.take()
        yield sink.take()


class _Sink(io.BytesIO):
    def take(self) -> bytes:
        data = self.getvalue()
        self.truncate(self.seek(0))
        return data

    def close(self) -> None:
        """Stay open: Arrow closes its sink after it writes the end of the stream."""

"""ClickHouse's own compression framing (`CompressionInfo.h`): a checksum, the method, two sizes and the data."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from typing import Protocol

import lz4.block
import pyarrow as pa
from clickhouse_cityhash.cityhash import CityHash128

from replica.api.errors import CannotDecompress, CannotReadAllData, ChecksumDoesntMatch
from replica.storage.runtime.insert_memory import INSERT_MEMORY

_CHECKSUM = struct.Struct("<QQ")
_HEADER = struct.Struct("<BII")  # method, size with this header, decompressed size
_NONE, _LZ4, _ZSTD = 0x02, 0x82, 0x90
_BLOCK_BYTES = 2**20
_MAX_BLOCK_BYTES = 2**30


class Source(Protocol):
    def read(self, size: int, /) -> bytes: ...


def compress_blocks(chunks: Iterable[bytes], codec: str = "LZ4") -> Iterator[bytes]:
    """`codec` is a value of `network_compression_method`."""
    method = {"NONE": _NONE, "ZSTD": _ZSTD}.get(codec.upper(), _LZ4)
    for chunk in chunks:
        for start in range(0, len(chunk), _BLOCK_BYTES):
            data = chunk[start : start + _BLOCK_BYTES]
            packed = _compressed(method, data)
            block = _HEADER.pack(method, _HEADER.size + len(packed), len(data)) + packed
            yield _checksum(block) + block


def decompress_blocks(source: Source, *, verify: bool = True) -> Iterator[bytes]:
    """Raises CannotReadAllData, ChecksumDoesntMatch, CannotDecompress and MemoryLimitExceeded."""
    while checksum := source.read(_CHECKSUM.size):
        header = _exactly(source, _HEADER.size)
        method, size, full_size = _HEADER.unpack(header)
        if method not in (_NONE, _LZ4, _ZSTD) or size < _HEADER.size or max(size, full_size) > _MAX_BLOCK_BYTES:
            raise CannotDecompress("The data is not in ClickHouse's compressed format with LZ4, ZSTD or NONE")
        with INSERT_MEMORY.reservation() as memory:
            memory.add_data(size + full_size)  # the reader can count the data only after it is decompressed
            data = _exactly(source, size - _HEADER.size)
            if verify and _checksum(header + data) != checksum:
                raise ChecksumDoesntMatch("Checksum doesn't match: a compressed block is corrupted. Send it again")
            data = _decompressed(method, data, full_size)
        yield data


def _compressed(method: int, data: bytes) -> bytes:
    if method == _LZ4:
        data = lz4.block.compress(data, store_size=False)
    elif method == _ZSTD:
        data = pa.compress(data, "zstd", asbytes=True)
    return data


def _decompressed(method: int, data: bytes, size: int) -> bytes:
    try:
        if method == _LZ4:
            data = lz4.block.decompress(data, size)
        elif method == _ZSTD:
            data = pa.decompress(data, size, "zstd", asbytes=True)
    except (OSError, lz4.block.LZ4BlockError) as problem:
        raise CannotDecompress(f"Cannot decompress a block: {problem}") from None
    if len(data) != size:
        raise CannotDecompress(f"A compressed block has {len(data)} bytes, but its header declares {size}")
    return data


def _checksum(block: bytes) -> bytes:
    return _CHECKSUM.pack(*divmod(CityHash128(block), 2**64))


def _exactly(source: Source, size: int) -> bytes:
    if len(data := source.read(size)) < size:
        raise CannotReadAllData("Cannot read all data: the last compressed block is incomplete")
    return data

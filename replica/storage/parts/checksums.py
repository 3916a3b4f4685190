"""Compute a part's checksums, for its `checksums.txt` and for the header in its znode.

A replica detects corruption with the file, and checks with the header that its part equals that of other replicas.

ClickHouse hashes the file of each column. Here a column's checksum is listed as `<escaped name>.bin`, but covers its
column stream: the bytes that deduplication hashes. The header thus depends only on the rows, not on the format or
layout of the data files. Every hash is ClickHouse's 128-bit SipHash as 16 bytes, first half first, each half little
endian.

ClickHouse: MergeTreeDataPartChecksum.cpp, ReplicatedMergeTreePartHeader.cpp.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from functools import lru_cache

from replica.api.errors import ChecksumDoesntMatch, CorruptedData, UnknownFormatVersion
from replica.hashing.chunks import Piece, gathered
from replica.hashing.siphash import SipHash128, siphash128
from replica.protocol.plurals import counted

_COMPACT_VERSION = "part checksums format version: 1"
_WIDE_VERSION = "part checksums format version: 2"
_TEXT_LINE = re.compile(r"(column|file|payload) (0|[1-9][0-9]{0,19}) ([0-9a-f]{32}) (\S+)")
_HEADER_VERSION = b"part header format version: 1\n"
_HASH_BYTES = 16

# Content up to this size is concatenated, and its hash is cached.
_SMALL_BYTES = 4096


@dataclass(frozen=True, slots=True)
class FileChecksum:
    """The size in bytes and the hash of a file or a column stream."""

    name: str
    size: int
    hash: bytes

    def matches(self, name: str, content: bytes) -> bool:
        return (name, len(content), _hash_bytes(siphash128(content))) == (self.name, self.size, self.hash)

    @classmethod
    def of(cls, name: str, pieces: Iterable[bytes | Piece]) -> FileChecksum:
        """Return the checksum of the concatenated pieces."""
        size, joined = 0, bytearray()
        left = iter(pieces)
        for piece in left:
            size += _size(piece)
            if size > _SMALL_BYTES:
                break
            joined += piece if isinstance(piece, bytes) else gathered(piece).tobytes()
        else:
            return cls(name, size, _hash_of_small(bytes(joined)))
        state = _hashed(bytes(joined))
        state.update(piece)
        for piece in left:
            state.update(piece)
            size += _size(piece)
        return cls(name, size, _hash_bytes(state.digest()))


@dataclass(frozen=True, slots=True)
class PartChecksums:
    """The content of `checksums.txt`.

    `columns` are the column streams, sorted by name, and `files` the uncompressed files, such as `count.txt`.
    `payloads` are the data files, which are verified but are not in the header. A part that `is_wide` has one for
    each column, in the order of `columns.txt`, and a compact part has one for all.
    """

    columns: tuple[FileChecksum, ...]
    files: tuple[FileChecksum, ...]
    payloads: tuple[FileChecksum, ...]
    is_wide: bool = False

    def to_text(self) -> str:
        """Write a version line, and then `<kind> <size> <hex hash> <name>` for each checksum."""
        kinds = (("column", self.columns), ("file", self.files), ("payload", self.payloads))
        lines = [f"{kind} {each.size} {each.hash.hex()} {each.name}" for kind, some in kinds for each in some]
        version = _WIDE_VERSION if self.is_wide else _COMPACT_VERSION
        return "".join(f"{line}\n" for line in (version, *lines))

    @classmethod
    def parse(cls, text: str) -> PartChecksums:
        """Parse the result of `to_text`. Raises UnknownFormatVersion and CorruptedData."""
        version, *lines = text.split("\n")
        if version not in (_COMPACT_VERSION, _WIDE_VERSION):
            raise UnknownFormatVersion(f"part checksums must begin with {_COMPACT_VERSION!r} or 2, not {version!r}")
        by_kind: dict[str, list[FileChecksum]] = {"column": [], "file": [], "payload": []}
        for line in lines[:-1]:
            match = _TEXT_LINE.fullmatch(line)
            if match is None:
                raise CorruptedData(f"invalid line in part checksums: {line!r}")
            kind, size, hexadecimal, name = match.groups()
            by_kind[kind].append(FileChecksum(name, int(size), bytes.fromhex(hexadecimal)))
        columns, files, payloads = map(tuple, by_kind.values())
        checksums = cls(columns, files, payloads, is_wide=version == _WIDE_VERSION)
        expected = len(columns) if checksums.is_wide else 1
        if len(payloads) != expected:
            raise CorruptedData(f"part checksums must list {counted(expected, 'payload')}, not {len(payloads)}")
        if checksums.to_text() != text:
            raise CorruptedData("part checksums are out of order or truncated")
        return checksums

    def header(self, columns_text: str) -> PartHeader:
        """Return the part's header, given the text of its `columns.txt`."""
        return PartHeader(
            columns_hash=_hash_of_small(columns_text.encode()),
            compressed_files=len(self.columns),
            uncompressed_files=len(self.files),
            hash_of_all_files=hash_of_files(self.columns + self.files),
            hash_of_uncompressed_files=hash_of_files(self.files),
            uncompressed_hash_of_compressed_files=hash_of_files(self.columns),
        )


@dataclass(frozen=True, slots=True)
class PartHeader:
    """The summary of a part's checksums that its znode stores. The fields are ClickHouse's."""

    columns_hash: bytes
    compressed_files: int
    uncompressed_files: int
    hash_of_all_files: bytes
    hash_of_uncompressed_files: bytes
    uncompressed_hash_of_compressed_files: bytes

    @property
    def total(self) -> str:
        """The part's total checksum, as log entries give it: 32 upper-case hex digits, the high half first."""
        return self.hash_of_all_files[::-1].hex().upper()

    def to_bytes(self) -> bytes:
        """Return the data of the part's znode."""
        return b"".join(
            (
                _HEADER_VERSION,
                self.columns_hash,
                _varuint(self.compressed_files),
                _varuint(self.uncompressed_files),
                self.hash_of_all_files,
                self.hash_of_uncompressed_files,
                self.uncompressed_hash_of_compressed_files,
            )
        )

    @classmethod
    def parse(cls, data: bytes) -> PartHeader:
        """Parse a part's znode, written here or by ClickHouse. Raises UnknownFormatVersion and CorruptedData."""
        if not data.startswith(_HEADER_VERSION):
            raise UnknownFormatVersion(f"a part header must begin with {_HEADER_VERSION!r}, not {data[:40]!r}")
        place = len(_HEADER_VERSION) + _HASH_BYTES
        columns_hash = data[len(_HEADER_VERSION) : place]
        compressed, place = _read_varuint(data, place)
        uncompressed, place = _read_varuint(data, place)
        hashes = [data[start : start + _HASH_BYTES] for start in range(place, len(data), _HASH_BYTES)]
        if [len(each) for each in hashes] != [_HASH_BYTES] * 3:
            raise CorruptedData(f"a part header of {counted(len(data), 'byte')} is truncated or too long: {data!r}")
        return cls(columns_hash, compressed, uncompressed, *hashes)


def compare(ours: PartHeader, theirs: PartHeader) -> None:
    """Raise ChecksumDoesntMatch, naming the difference, unless two replicas have the same part.

    The columns, the numbers of files, the uncompressed files and the uncompressed content of the compressed files
    must be equal. How the content was compressed does not matter (MergeTreeDataPartChecksum.cpp, `checkEqual`).
    """
    for what, mine, other in (
        ("columns", ours.columns_hash, theirs.columns_hash),
        ("number of compressed files", ours.compressed_files, theirs.compressed_files),
        ("number of uncompressed files", ours.uncompressed_files, theirs.uncompressed_files),
        ("uncompressed files", ours.hash_of_uncompressed_files, theirs.hash_of_uncompressed_files),
        (
            "uncompressed content of the compressed files",
            ours.uncompressed_hash_of_compressed_files,
            theirs.uncompressed_hash_of_compressed_files,
        ),
    ):
        if mine != other:
            raise ChecksumDoesntMatch(
                f"The part differs in its {what}: {_shown(mine)} here, {_shown(other)} on the other replica."
            )


def hash_of_files(files: Iterable[FileChecksum]) -> bytes:
    """Hash the files in order of name, each as the length of its name, its name and its hash."""
    named = sorted((file.name.encode(), file.hash) for file in files)
    return _hash_of_small(b"".join(len(name).to_bytes(8, "little") + name + hash for name, hash in named))


def _size(piece: bytes | Piece) -> int:
    return len(piece) if isinstance(piece, bytes) else piece.nbytes


@lru_cache(maxsize=2048)
def _hash_of_small(data: bytes) -> bytes:
    """Hash with a cache, because a small part is hashed whenever it is built, sent, received, read or merged."""
    return _hash_bytes(siphash128(data))


def _hashed(data: bytes) -> SipHash128:
    state = SipHash128()
    state.update(data)
    return state


def _hash_bytes(digest: tuple[int, int]) -> bytes:
    first, second = digest
    return first.to_bytes(8, "little") + second.to_bytes(8, "little")


def _varuint(number: int) -> bytes:
    """ClickHouse's VarUInt: seven bits a byte, low ones first, the top bit set on all but the last."""
    out = bytearray()
    while number >= 0x80:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes((*out, number))


def _read_varuint(data: bytes, place: int) -> tuple[int, int]:
    """Return the VarUInt that begins at the offset `place`, and the offset after it."""
    number = 0
    for shift, byte in enumerate(data[place : place + 9]):
        number |= (byte & 0x7F) << 7 * shift
        if byte < 0x80:
            return number, place + shift + 1
    raise CorruptedData(f"unterminated number at byte {place} of a part header: {data!r}")


def _shown(value: bytes | int) -> str:
    return value.hex() if isinstance(value, bytes) else str(value)


@lru_cache(maxsize=4096)
def data_bytes(checksums: bytes) -> tuple[int, int]:
    """Return the size of a part's data files and that of its uncompressed columns."""
    parsed = PartChecksums.parse(checksums.decode())
    return sum(each.size for each in parsed.payloads), sum(column.size for column in parsed.columns)


@lru_cache(maxsize=4096)
def file_count(checksums: bytes) -> int:
    """Return the number of a part's files, with `checksums.txt` itself."""
    parsed = PartChecksums.parse(checksums.decode())
    return len(parsed.payloads) + len(parsed.files) + 1

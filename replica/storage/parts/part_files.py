"""A part as files: made from rows, read back with every checksum verified, put on a disk and taken from it.

The files of a part, in this order: the data file (named by its codec), `columns.txt` and `count.txt` (as in a
part of ClickHouse), `checksums.txt` (`replica.storage.parts.checksums`). A part of an altered table also has
`metadata_version.txt` and `column_ids.json`, one with data that will expire has `ttl.txt`, and one
with a UUID has `uuid.txt`.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache, partial, wraps
from typing import Concatenate, ParamSpec, TypeVar

import pyarrow as pa

from coordinator.primitives.brief import BRIEF_BYTES, before_waiting
from replica.api.errors import ChecksumDoesntMatch, ClickHouseError, CorruptedData, LogicalError
from replica.dedup.batched_stream import batched_stream
from replica.dedup.column_stream import column_stream
from replica.hashing.chunks import Piece
from replica.protocol.plurals import counted
from replica.protocol.quoting import backquote
from replica.schema import Column, TableSchema
from replica.storage.parts.checksums import FileChecksum, PartChecksums, PartHeader, hash_of_files
from replica.storage.parts.file_names import escape_for_file_name
from replica.storage.parts.part_codec import ArrowCodec, ParquetCodec
from replica.storage.parts.ttl_file import TTL_FILE, TtlRange, ttl_files
from replica.storage.runtime.environment import Disk, PartCodec, PartFiles

P = ParamSpec("P")
T = TypeVar("T")

COLUMNS_FILE = "columns.txt"
COUNT_FILE = "count.txt"
CHECKSUMS_FILE = "checksums.txt"
VERSION_FILE = "metadata_version.txt"
IDS_FILE = "column_ids.json"
VERSION_FILES = (VERSION_FILE, IDS_FILE)
UUID_FILE = "uuid.txt"
FILES_IN_A_PART = 4

BATCH_ROWS = 1 << 17  # a part with more rows is decoded in batches

_SMALL_PART_BYTES = 32 * 1024
_SMALL_PART_ROWS = 4096

# Every file that a part may have, and its place among them.
_KNOWN_FILES = {
    ParquetCodec().file_name: 0,
    ArrowCodec().file_name: 0,
    COLUMNS_FILE: 1,
    COUNT_FILE: 2,
    VERSION_FILE: 3,
    IDS_FILE: 4,
    TTL_FILE: 5,
    UUID_FILE: 6,
    CHECKSUMS_FILE: 7,
}


@dataclass(frozen=True, slots=True)
class PartImage:
    """A part that was just made: its files, and the header for its znode."""

    files: PartFiles
    header: PartHeader

    @property
    def rows(self) -> int:
        """The number of rows."""
        return int(dict(self.files.files)[COUNT_FILE])

    @property
    def metadata_version(self) -> int:
        return int(dict(self.files.files).get(VERSION_FILE, 0))

    @property
    def uuid(self) -> str:
        """Empty if the part has none."""
        return dict(self.files.files).get(UUID_FILE, b"").decode()

    def with_uuid(self, uuid: str) -> PartImage:
        """Add `uuid.txt` to a newly built part, unless `uuid` is empty. The part's checksum covers it."""
        if not uuid:
            return self
        *files, _ = self.files.files
        contents, added = dict(self.files.files), (UUID_FILE, uuid.encode())
        stored = _stored_checksums(contents)
        checksums = replace(stored, files=(*stored.files, _file_checksum(*added)))
        listed = PartFiles((*files, added, (CHECKSUMS_FILE, checksums.to_text().encode())))
        return PartImage(listed, checksums.header(_stored_text(contents, COLUMNS_FILE)))

    @property
    def size(self) -> int:
        """Bytes of all files."""
        return sum(len(content) for _, content in self.files.files)


def is_small(part: PartFiles) -> bool:
    size = sum(len(content) for _, content in part.files)
    return size <= _SMALL_PART_BYTES and claimed_rows(part) <= _SMALL_PART_ROWS


def _kept_for_small_parts(function: Callable[Concatenate[PartFiles, P], T]) -> Callable[Concatenate[PartFiles, P], T]:
    """What follows from the bytes alone is kept for the last small parts: each is read when it is sent, received,
    checked, merged and queried. Errors are not kept."""
    kept = lru_cache(maxsize=256)(function)

    @wraps(function)
    def of_part(part: PartFiles, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return kept(part, *args, **kwargs) if is_small(part) else function(part, *args, **kwargs)  # type: ignore[arg-type]

    return of_part


def build_part(rows: pa.Table, schema: TableSchema, codec: PartCodec, ttl: tuple[TtlRange, ...] = ()) -> PartImage:
    """The part with these rows, in this order: a pure job for `Workers`.

    Raises LogicalError unless the rows have exactly the stored columns of the schema, in its order and Arrow types.
    """
    schema = schema.stored
    if not rows.schema.equals(schema.arrow_schema):
        raise LogicalError(
            f"a table with columns {_shown(schema.arrow_schema)} cannot store rows with columns {_shown(rows.schema)}"
        )
    return _image((codec.file_name, codec.encode(rows)), rows.num_rows, _column_checksums(rows, schema), schema, ttl)


def build_large_part(batches: Iterable[pa.Table], count: int, schema: TableSchema, codec: PartCodec) -> PartImage:
    """As `build_part`, with the same header, for `count` rows in batches."""
    schema = schema.stored
    data = codec.encode_batches(schema.arrow_schema, batches)
    return _image((codec.file_name, data), count, _batched_checksums(data, count, schema, codec), schema, ())


def _image(
    payload: tuple[str, bytes],
    count: int,
    columns: tuple[FileChecksum, ...],
    schema: TableSchema,
    ttl: tuple[TtlRange, ...],
) -> PartImage:
    columns_text = part_columns_text(schema)
    plain_files = (
        (COLUMNS_FILE, columns_text.encode()),
        (COUNT_FILE, b"%d" % count),
        *_version_files(schema),
        *ttl_files(ttl),
    )
    checksums = PartChecksums(columns, _file_checksums(plain_files), _file_checksum(*payload))
    files = (payload, *plain_files, (CHECKSUMS_FILE, checksums.to_text().encode()))
    return PartImage(PartFiles(files), checksums.header(columns_text))


@_kept_for_small_parts
def read_part(part: PartFiles, codec: PartCodec) -> pa.Table:
    """The rows of a part: a pure job for `Workers`.

    Raises CorruptedData or ChecksumDoesntMatch, naming the file, unless the part has exactly its files and
    each of them is what `build_part` wrote.
    """
    _check_files(part, codec)
    contents = dict(part.files)
    stored = _stored_checksums(contents)
    schema = part_schema(part)
    if sum(column.size for column in stored.columns) > BRIEF_BYTES:  # however well they were compressed
        before_waiting()
    rows = codec.decode(contents[codec.file_name])
    _check_schema(rows, schema.arrow_schema, codec)
    _check_count(contents[COUNT_FILE], rows.num_rows, codec)
    _verify(stored.columns, _column_checksums(rows, schema))
    return rows


def read_batches(part: PartFiles, codec: PartCodec, names: Sequence[str], max_rows: int) -> Iterator[pa.Table]:
    """Yield the named columns in batches. Raises as `read_part`.

    Unless the part is small, only its files are verified. Its columns were verified when it was loaded or fetched.
    """
    if claimed_rows(part) <= min(max_rows, _SMALL_PART_ROWS):
        yield read_part(part, codec).select(names)
        return
    _check_files(part, codec)
    yield from codec.decode_batches(dict(part.files)[codec.file_name], names, max_rows)


def claimed_rows(part: PartFiles) -> int:
    """Return the unverified number in `count.txt`, or 0 if there is none."""
    text = dict(part.files).get(COUNT_FILE, b"")
    return int(text[:20]) if text.isdigit() else 0


def verified_part(part: PartFiles, codec: PartCodec) -> PartImage:
    """The files of a part that came from outside, after every check of `read_part`: a pure job for `Workers`."""
    if claimed_rows(part) > BATCH_ROWS:
        _check_files(part, codec)
        contents = dict(part.files)
        columns = _batched_checksums(contents[codec.file_name], claimed_rows(part), part_schema(part), codec)
        _verify(_stored_checksums(contents).columns, columns)
    else:
        read_part(part, codec)
    return PartImage(part, part_header(part))


@_kept_for_small_parts
def checked_header(part: PartFiles, codec: PartCodec) -> PartHeader:
    """The header of files that are as `checksums.txt` says, without a look at the rows: a pure job for `Workers`.

    Raises CorruptedData or ChecksumDoesntMatch. Whether `checksums.txt` itself is as it was, only the header tells,
    and of the sizes in it `check_checksums`.
    """
    _check_files(part, codec)
    return part_header(part)


def content_hash(checksums: bytes) -> bytes:
    """Return the hash by which attached parts are deduplicated. As in ClickHouse, it ignores the metadata version."""
    parsed = PartChecksums.parse(checksums.decode())
    return hash_of_files(parsed.columns + tuple(file for file in parsed.files if file.name not in VERSION_FILES))


def _check_files(part: PartFiles, codec: PartCodec) -> None:
    contents = dict(part.files)
    versioned = VERSION_FILES if VERSION_FILE in contents else ()
    optional = [name for name in (TTL_FILE, UUID_FILE) if name in contents]
    expected = [codec.file_name, COLUMNS_FILE, COUNT_FILE, *versioned, *optional, CHECKSUMS_FILE]
    if sorted(name for name, _ in part.files) != sorted(expected):
        raise CorruptedData(f"a part must have the files {expected}, not {[name for name, _ in part.files]}")
    stored = _stored_checksums(contents)
    payload, *plain_files = ((name, contents[name]) for name in expected[:-1])
    _verify(stored.files, _file_checksums(plain_files))
    if not stored.payload.matches(*payload):
        _verify((stored.payload,), (_file_checksum(*payload),))


def check_checksums(part: PartFiles, verified: bytes) -> None:
    """Raises CorruptedData unless `checksums.txt` is what it was: a header does not tell the sizes in it."""
    if dict(part.files)[CHECKSUMS_FILE] != verified:
        raise CorruptedData(f"{CHECKSUMS_FILE} has changed since the part was last read")


@_kept_for_small_parts
def part_header(part: PartFiles) -> PartHeader:
    """The header by the part's own `checksums.txt` and `columns.txt`, without a look at the rows.

    Raises CorruptedData when they are missing or broken.
    """
    contents = dict(part.files)
    return _stored_checksums(contents).header(_stored_text(contents, COLUMNS_FILE))


@_kept_for_small_parts
def part_schema(part: PartFiles) -> TableSchema:
    """Return the columns, metadata version and column ids that a part was written with. Raises CorruptedData."""
    contents = dict(part.files)
    schema = _stored_schema(_stored_text(contents, COLUMNS_FILE))
    if VERSION_FILE not in contents:
        return schema
    try:
        ids = tuple((str(name), str(key)) for name, key in json.loads(_stored_text(contents, IDS_FILE)))
        return replace(schema, version=int(contents[VERSION_FILE]), ids=ids)
    except (ValueError, TypeError) as problem:
        raise CorruptedData(f"{VERSION_FILE} or {IDS_FILE} is invalid: {problem}") from problem


def _version_files(schema: TableSchema) -> list[tuple[str, bytes]]:
    if not schema.version:
        return []
    ids = [(name, key) for name, key in schema.ids if name in schema]
    return [(VERSION_FILE, str(schema.version).encode()), (IDS_FILE, json.dumps(ids).encode())]


def part_columns_text(schema: TableSchema) -> str:
    """The content of `columns.txt`: names and types, without defaults (`NamesAndTypes.cpp`)."""
    lines = [f"{backquote(column.name)} {column.type.text}" for column in schema.stored.columns]
    return "".join(f"{line}\n" for line in ("columns format version: 1", f"{len(lines)} columns:", *lines))


async def write_part(disk: Disk, folder: str, part: PartFiles, fsync: bool) -> None:
    """Write the part's files into a temporary folder, in place of what an earlier try left there.

    With `fsync`, the content and the names in the folder are durable afterwards; the folder's own name is made so
    by the caller that renames it to the final one. Raises CorruptedData for a file that is not one of a part, and
    OSError; nothing is left there then.
    """
    for name, _ in part.files:
        if name not in _KNOWN_FILES:
            raise CorruptedData(f"{name!r} is not a part file; expected one of {sorted(_KNOWN_FILES)}")
    await disk.write_folder(folder, part.files, fsync=fsync)


async def load_part(disk: Disk, folder: str) -> PartFiles:
    """All files in a part's folder, in the order of a part, nothing verified. FileNotFoundError without a folder."""
    return in_part_order(await disk.read_folder(folder))


def in_part_order(by_name: dict[str, bytes]) -> PartFiles:
    files = by_name.items()
    return PartFiles(tuple(sorted(files, key=lambda file: (_KNOWN_FILES.get(file[0], len(_KNOWN_FILES)), file[0]))))


def _column_checksums(rows: pa.Table, schema: TableSchema) -> tuple[FileChecksum, ...]:
    return _checksums_of_streams(schema, lambda column: column_stream(rows[column.name], column.type))


def _batched_checksums(data: bytes, count: int, schema: TableSchema, codec: PartCodec) -> tuple[FileChecksum, ...]:
    def batches(name: str) -> Iterator[pa.Array]:
        found = 0
        for rows in codec.decode_batches(data, [name], BATCH_ROWS):
            _check_schema(rows, pa.schema([schema.arrow_schema.field(name)]), codec)
            found += rows.num_rows
            yield from rows.column(0).chunks
        _check_count(b"%d" % count, found, codec)

    return _checksums_of_streams(schema, lambda column: batched_stream(partial(batches, column.name), column.type))


def _checksums_of_streams(
    schema: TableSchema, stream: Callable[[Column], Iterable[Piece]]
) -> tuple[FileChecksum, ...]:
    checksums = [FileChecksum.of(f"{escape_for_file_name(each.name)}.bin", stream(each)) for each in schema.columns]
    return tuple(sorted(checksums, key=lambda checksum: checksum.name))


def _file_checksums(files: Iterable[tuple[str, bytes]]) -> tuple[FileChecksum, ...]:
    return tuple(_file_checksum(name, content) for name, content in files)


def _file_checksum(name: str, content: bytes) -> FileChecksum:
    return FileChecksum.of(name, [content])


def _check_schema(rows: pa.Table, listed: pa.Schema, codec: PartCodec) -> None:
    if not rows.schema.equals(listed):
        raise CorruptedData(f"{codec.file_name} has {_shown(rows.schema)}, but {COLUMNS_FILE} lists {_shown(listed)}")


def _check_count(text: bytes, rows: int, codec: PartCodec) -> None:
    if text != b"%d" % rows:
        raise CorruptedData(f"{COUNT_FILE} contains {text!r}, but {codec.file_name} has {counted(rows, 'row')}")


def _verify(stored: tuple[FileChecksum, ...], actual: tuple[FileChecksum, ...]) -> None:
    if [each.name for each in stored] != [each.name for each in actual]:
        raise CorruptedData(
            f"{CHECKSUMS_FILE} lists {[each.name for each in stored]}, the part has {[each.name for each in actual]}"
        )
    for expected, found in zip(stored, actual, strict=True):
        if expected != found:
            raise ChecksumDoesntMatch(
                f"{found.name} has {counted(found.size, 'byte')} with hash {found.hash.hex()}, not {expected.size} "
                f"with {expected.hash.hex()} as listed in {CHECKSUMS_FILE}"
            )


_parsed_checksums = lru_cache(maxsize=64)(PartChecksums.parse)  # each check of a part needs them


def _stored_checksums(contents: dict[str, bytes]) -> PartChecksums:
    try:
        return _parsed_checksums(_stored_text(contents, CHECKSUMS_FILE))
    except ClickHouseError as problem:
        raise CorruptedData(f"{CHECKSUMS_FILE}: {problem.message}") from problem


@lru_cache(maxsize=64)
def _stored_schema(text: str) -> TableSchema:
    try:
        schema = TableSchema.parse(text, escaped_types=False)
    except ClickHouseError as problem:
        raise CorruptedData(f"{COLUMNS_FILE}: {problem.message}") from problem
    if part_columns_text(schema) != text:
        raise CorruptedData(f"{COLUMNS_FILE} is not a valid column list: {text!r}")
    return schema


def _stored_text(contents: dict[str, bytes], name: str) -> str:
    if name not in contents:
        raise CorruptedData(f"the part has no {name}")
    try:
        return contents[name].decode()
    except UnicodeDecodeError as problem:
        raise CorruptedData(f"{name} is not UTF-8: {problem}") from problem


def _shown(schema: pa.Schema) -> str:
    return ", ".join(f"{field.name} {field.type}{'' if field.nullable else ' not null'}" for field in schema)

"""Build a part's files from rows, verify and decode them, and write them to or load them from a disk.

Files are checked against their checksums before they are decoded, so corruption is an error and never a wrong result.
A part has, in this order:

- its data files (`data_files.py`);
- `columns.txt` and `count.txt`, as in ClickHouse;
- `metadata_version.txt` and `column_ids.json`, if the table has been altered;
- `ttl.txt`, if it has data that will expire, and `uuid.txt`, if it has a UUID;
- `checksums.txt` (`checksums.py`).

ClickHouse: IMergeTreeDataPart.cpp.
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
from replica.definition.metadata.settings import MergeTreeSettings
from replica.hashing.chunks import Piece
from replica.protocol.plurals import counted
from replica.protocol.quoting import backquote
from replica.schema import Column, TableSchema
from replica.storage.parts.checksums import FileChecksum, PartChecksums, PartHeader, compare, hash_of_files
from replica.storage.parts.data_files import COLUMN_FILE, DataFiles, column_file
from replica.storage.parts.file_names import escape_for_file_name
from replica.storage.parts.part_codec import ArrowCodec, ParquetCodec
from replica.storage.parts.ttl_file import TTL_FILE, TtlRange, ttl_files
from replica.storage.runtime.environment import Disk, Links, PartCodec, PartFiles

P = ParamSpec("P")
T = TypeVar("T")

COLUMNS_FILE = "columns.txt"
COUNT_FILE = "count.txt"
CHECKSUMS_FILE = "checksums.txt"
VERSION_FILE = "metadata_version.txt"
IDS_FILE = "column_ids.json"
VERSION_FILES = (VERSION_FILE, IDS_FILE)
UUID_FILE = "uuid.txt"

BATCH_ROWS = 1 << 17  # a part with more rows is decoded in batches

_SMALL_PART_BYTES = 32 * 1024
_SMALL_PART_ROWS = 4096
_DEFAULT_SETTINGS = MergeTreeSettings()

# The files that a part may have, apart from those of single columns, with their positions in its order.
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
    """A part in memory: its files, and the header for its znode.

    `kept` pairs the name of each column file that a mutation left unchanged with its name in the source part.
    """

    files: PartFiles
    header: PartHeader
    kept: tuple[tuple[str, str], ...] = ()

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
        return PartImage(listed, checksums.header(_stored_text(contents, COLUMNS_FILE)), self.kept)

    @property
    def size(self) -> int:
        """Bytes of all files."""
        return sum(len(content) for _, content in self.files.files)


def is_small(part: PartFiles) -> bool:
    size = sum(len(content) for _, content in part.files)
    return size <= _SMALL_PART_BYTES and claimed_rows(part) <= _SMALL_PART_ROWS


def _kept_for_small_parts(function: Callable[Concatenate[PartFiles, P], T]) -> Callable[Concatenate[PartFiles, P], T]:
    """Cache a pure function of a part's bytes, for the most recent small parts. Errors are not cached.

    A part is read whenever it is sent, received, checked, merged or queried.
    """
    kept = lru_cache(maxsize=256)(function)

    @wraps(function)
    def of_part(part: PartFiles, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return kept(part, *args, **kwargs) if is_small(part) else function(part, *args, **kwargs)  # type: ignore[arg-type]

    return of_part


def build_part(
    rows: pa.Table,
    schema: TableSchema,
    codec: PartCodec,
    ttl: tuple[TtlRange, ...] = (),
    settings: MergeTreeSettings = _DEFAULT_SETTINGS,
) -> PartImage:
    """Build a part from the rows, in their order. `settings` choose its layout. A pure job for `Workers`.

    Raises as `column_checksums`.
    """
    schema = schema.stored
    columns = column_checksums(rows, schema)
    is_wide = settings.is_wide(sum(column.size for column in columns), rows.num_rows)
    data = DataFiles.of_rows(rows, codec, is_wide=is_wide)
    return assembled_part(data, file_checksums(data.files), columns, rows.num_rows, schema, ttl)


def build_large_part(
    batches: Iterable[pa.Table], count: int, schema: TableSchema, codec: PartCodec, *, is_wide: bool
) -> PartImage:
    """As `build_part`, with the same header, for `count` rows in batches."""
    schema = schema.stored
    data = DataFiles.of_batches(batches, schema.arrow_schema, codec, is_wide=is_wide)
    return assembled_part(data, file_checksums(data.files), _batched_checksums(data, count, schema), count, schema)


def assembled_part(
    data: DataFiles,
    payloads: Iterable[FileChecksum],
    columns: Iterable[FileChecksum],
    count: int,
    schema: TableSchema,
    ttl: tuple[TtlRange, ...] = (),
) -> PartImage:
    """Add the other files of a part to its data files, given the checksums of those and of the column streams."""
    columns_text = part_columns_text(schema)
    plain_files = (
        (COLUMNS_FILE, columns_text.encode()),
        (COUNT_FILE, b"%d" % count),
        *_version_files(schema),
        *ttl_files(ttl),
    )
    checksums = PartChecksums(_by_name(columns), file_checksums(plain_files), tuple(payloads), data.is_wide)
    files = (*data.files, *plain_files, (CHECKSUMS_FILE, checksums.to_text().encode()))
    return PartImage(PartFiles(files), checksums.header(columns_text))


@_kept_for_small_parts
def read_part(part: PartFiles, codec: PartCodec) -> pa.Table:
    """Verify a part and return its rows. A pure job for `Workers`.

    Raises CorruptedData or ChecksumDoesntMatch, naming the file, unless the part has exactly its files and each of
    them is what `build_part` wrote.
    """
    data = checked_data(part, codec)
    stored, schema = part_checksums(part), part_schema(part)
    if sum(column.size for column in stored.columns) > BRIEF_BYTES:  # however well they were compressed
        before_waiting()
    rows = data.rows()
    _check_schema(rows, schema.arrow_schema)
    _check_count(dict(part.files)[COUNT_FILE], rows.num_rows)
    _verify(stored.columns, column_checksums(rows, schema))
    return rows


def read_batches(part: PartFiles, codec: PartCodec, names: Sequence[str], max_rows: int) -> Iterator[pa.Table]:
    """Yield the named columns in batches. Raises as `read_part`.

    Unless the part is small, only the files that are read are verified. Its column streams were verified when it
    was loaded or fetched.
    """
    if claimed_rows(part) <= min(max_rows, _SMALL_PART_ROWS):
        yield read_part(part, codec).select(names)
        return
    yield from checked_data(part, codec, names).batches(names, max_rows)


def claimed_rows(part: PartFiles) -> int:
    """Return the unverified number in `count.txt`, or 0 if there is none."""
    text = dict(part.files).get(COUNT_FILE, b"")
    return int(text[:20]) if text.isdigit() else 0


def verified_part(part: PartFiles, codec: PartCodec) -> PartImage:
    """Run every check of `read_part` on a part that was fetched or loaded. A pure job for `Workers`."""
    if claimed_rows(part) > BATCH_ROWS:
        columns = _batched_checksums(checked_data(part, codec), claimed_rows(part), part_schema(part))
        _verify(part_checksums(part).columns, columns)
    else:
        read_part(part, codec)
    return PartImage(part, part_header(part))


@_kept_for_small_parts
def checked_header(part: PartFiles, codec: PartCodec) -> PartHeader:
    """Compare the files with `checksums.txt` without decoding rows, and return the header. A pure job for `Workers`.

    Raises CorruptedData or ChecksumDoesntMatch. To verify `checksums.txt` itself, compare the header with a known
    one, or use `unchanged_data`, which also covers the sizes in it.
    """
    checked_data(part, codec)
    return part_header(part)


def content_hash(checksums: bytes) -> bytes:
    """Return the hash by which attached parts are deduplicated. As in ClickHouse, it ignores the metadata version."""
    parsed = PartChecksums.parse(checksums.decode())
    return hash_of_files(parsed.columns + tuple(file for file in parsed.files if file.name not in VERSION_FILES))


def checked_data(part: PartFiles, codec: PartCodec, names: Sequence[str] | None = None) -> DataFiles:
    """Return the data files, after comparing the part's files with `checksums.txt`. Raises as `checked_header`.

    With `names`, the files of other columns are not compared, and must not be decoded.
    """
    contents = dict(part.files)
    wide = [column_file(position, codec) for position in range(sum(map(_is_column_file, contents)))]
    data_names = wide or [codec.file_name]
    versioned = VERSION_FILES if VERSION_FILE in contents else ()
    optional = [name for name in (TTL_FILE, UUID_FILE) if name in contents]
    plain_names = [COLUMNS_FILE, COUNT_FILE, *versioned, *optional]
    expected = [*data_names, *plain_names, CHECKSUMS_FILE]
    if sorted(name for name, _ in part.files) != sorted(expected):
        raise CorruptedData(f"a part must have the files {expected}, not {[name for name, _ in part.files]}")
    stored = _stored_checksums(contents)
    _verify(stored.files, file_checksums((name, contents[name]) for name in plain_names))
    _verify_names(stored.payloads, data_names)
    data = DataFiles(codec, part_schema(part).names, tuple(contents[name] for name in data_names), bool(wide))
    if stored.is_wide != data.is_wide or (wide and len(wide) != len(data.names)):
        raise CorruptedData(f"the files {data_names} do not fit {CHECKSUMS_FILE} and {COLUMNS_FILE}")
    for position in range(len(data_names)) if names is None else sorted(set(map(data.position_of, names))):
        listed, file = stored.payloads[position], (data_names[position], data.contents[position])
        if not listed.matches(*file):
            _verify((listed,), (_file_checksum(*file),))
    return data


@_kept_for_small_parts
def unchanged_data(
    part: PartFiles, codec: PartCodec, header: PartHeader, checksums: bytes, names: tuple[str, ...] | None = None
) -> DataFiles:
    """As `checked_data`, and verify `checksums.txt` too, given that file and the header as they were verified."""
    data = checked_data(part, codec, names)
    compare(part_header(part), header)
    if dict(part.files)[CHECKSUMS_FILE] != checksums:  # a header does not tell the sizes in it
        raise CorruptedData(f"{CHECKSUMS_FILE} has changed since the part was last read")
    return data


def part_checksums(part: PartFiles) -> PartChecksums:
    """Return what `checksums.txt` says, unverified. Raises CorruptedData."""
    return _stored_checksums(dict(part.files))


@_kept_for_small_parts
def part_header(part: PartFiles) -> PartHeader:
    """Compute the header from the part's `checksums.txt` and `columns.txt`, without verifying other files.

    Raises CorruptedData if either is missing or invalid.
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
    """Return the content of `columns.txt`: names and types, without defaults (NamesAndTypes.cpp)."""
    lines = [f"{backquote(column.name)} {column.type.text}" for column in schema.stored.columns]
    return "".join(f"{line}\n" for line in ("columns format version: 1", f"{len(lines)} columns:", *lines))


async def write_part(disk: Disk, folder: str, part: PartFiles, fsync: bool, links: Links = ()) -> None:
    """Write the part's files into a temporary folder, in place of what an earlier try left there.

    Those that `links` names are linked instead. With `fsync`, the content and the names in the folder are durable
    afterwards; the folder's own name is made so by the caller that renames it to the final one. Raises
    CorruptedData for a file that is not one of a part, and OSError; nothing is left there then.
    """
    for name, _ in part.files:
        if name not in _KNOWN_FILES and not _is_column_file(name):
            raise CorruptedData(f"{name!r} is not a part file; expected a column's or one of {sorted(_KNOWN_FILES)}")
    linked = dict(links)
    written = [(name, content) for name, content in part.files if name not in linked]
    await disk.write_folder(folder, written, fsync, links)


async def load_part(disk: Disk, folder: str) -> PartFiles:
    """Read all files of a part's folder, in a part's order and unverified. Raises FileNotFoundError."""
    return in_part_order(await disk.read_folder(folder))


def in_part_order(by_name: dict[str, bytes]) -> PartFiles:
    return PartFiles(tuple((name, by_name[name]) for name in sorted(by_name, key=_place)))


def _place(name: str) -> tuple[int, int, str]:
    if _is_column_file(name):
        return 0, len(name), name  # by number
    return _KNOWN_FILES.get(name, len(_KNOWN_FILES)), 0, name


def _is_column_file(name: str) -> bool:
    return COLUMN_FILE.fullmatch(name) is not None


def stream_name(column: str) -> str:
    """Return the name under which `checksums.txt` lists a column's stream."""
    return f"{escape_for_file_name(column)}.bin"


def column_checksums(rows: pa.Table, schema: TableSchema) -> tuple[FileChecksum, ...]:
    """Raises LogicalError unless the rows have exactly the columns of the schema, in its order and Arrow types."""
    if not rows.schema.equals(schema.arrow_schema):
        raise LogicalError(
            f"a table with columns {_shown(schema.arrow_schema)} cannot store rows with columns {_shown(rows.schema)}"
        )
    return _checksums_of_streams(schema, lambda column: column_stream(rows[column.name], column.type))


def _batched_checksums(data: DataFiles, count: int, schema: TableSchema) -> tuple[FileChecksum, ...]:
    def batches(name: str) -> Iterator[pa.Array]:
        found = 0
        for rows in data.batches([name], BATCH_ROWS):
            _check_schema(rows, pa.schema([schema.arrow_schema.field(name)]))
            found += rows.num_rows
            yield from rows.column(0).chunks
        _check_count(b"%d" % count, found)

    return _checksums_of_streams(schema, lambda column: batched_stream(partial(batches, column.name), column.type))


def _checksums_of_streams(
    schema: TableSchema, stream: Callable[[Column], Iterable[Piece]]
) -> tuple[FileChecksum, ...]:
    return _by_name(FileChecksum.of(stream_name(each.name), stream(each)) for each in schema.columns)


def _by_name(checksums: Iterable[FileChecksum]) -> tuple[FileChecksum, ...]:
    return tuple(sorted(checksums, key=lambda checksum: checksum.name))


def file_checksums(files: Iterable[tuple[str, bytes]]) -> tuple[FileChecksum, ...]:
    return tuple(_file_checksum(name, content) for name, content in files)


def _file_checksum(name: str, content: bytes) -> FileChecksum:
    return FileChecksum.of(name, [content])


def _check_schema(rows: pa.Table, listed: pa.Schema) -> None:
    if not rows.schema.equals(listed):
        raise CorruptedData(f"the data has {_shown(rows.schema)}, but {COLUMNS_FILE} lists {_shown(listed)}")


def _check_count(text: bytes, rows: int) -> None:
    if text != b"%d" % rows:
        raise CorruptedData(f"{COUNT_FILE} contains {text!r}, but the data has {counted(rows, 'row')}")


def _verify_names(stored: tuple[FileChecksum, ...], names: list[str]) -> None:
    if [each.name for each in stored] != names:
        raise CorruptedData(f"{CHECKSUMS_FILE} lists {[each.name for each in stored]}, the part has {names}")


def _verify(stored: tuple[FileChecksum, ...], actual: tuple[FileChecksum, ...]) -> None:
    _verify_names(stored, [each.name for each in actual])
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

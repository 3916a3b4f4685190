"""A part on the wire: a stream of record batches of one row, each a piece of a file.

Columns: `file` (its name), `size` (of the whole file, bytes) and `piece`. Files come one after the other in the
order of `PartFiles`, pieces in order, an empty file as one empty piece. No message grows with the part. If the
receiver allows it, a small part is packed into one batch with a row for each file. A sender with a bandwidth limit
puts `send_seconds` into the metadata of the schema.
"""

from __future__ import annotations

import io
import math
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

import pyarrow as pa

from replica.api.errors import CorruptedData, NetworkError
from replica.protocol.plurals import counted
from replica.storage.runtime.environment import PartFiles

SCHEMA = pa.schema([("file", pa.string()), ("size", pa.uint64()), ("piece", pa.binary())])

_PIECE_BYTES = 1 << 20
_LONGEST_NAME = 255
_SEND_SECONDS = b"send_seconds"


def schema_of(part: PartFiles) -> pa.Schema:
    if not part.send_seconds:
        return SCHEMA
    return SCHEMA.with_metadata({_SEND_SECONDS: repr(part.send_seconds).encode()})


def send_seconds(schema: pa.Schema) -> float:
    """Raises CorruptedData if the schema has a value that is no duration."""
    text = (schema.metadata or {}).get(_SEND_SECONDS, b"0")
    with suppress(ValueError):
        if 0 <= float(text) < math.inf:
            return float(text)
    raise CorruptedData(f"{text[:40]!r} is not a valid duration of a send")


def cut(part: PartFiles) -> Iterator[pa.RecordBatch]:
    """The batches that carry the part."""
    for name, content in part.files:
        view = memoryview(content)
        for start in range(0, max(len(content), 1), _PIECE_BYTES):
            piece = view[start : start + _PIECE_BYTES]
            yield pa.record_batch([[name], pa.array([len(content)], pa.uint64()), [piece]], schema=SCHEMA)


def packed(part: PartFiles) -> pa.Table | None:
    """Return the part as one message, or None if it is too large for that."""
    sizes = [len(content) for _, content in part.files]
    if not 0 < sum(sizes) <= _PIECE_BYTES:
        return None
    names, contents = zip(*part.files, strict=True)
    return pa.Table.from_arrays(list(map(pa.array, (names, sizes, contents), SCHEMA.types)), schema=schema_of(part))


def join(batches: Iterable[pa.RecordBatch]) -> PartFiles:
    """The part that the batches carry.

    Raises NetworkError when they end in the middle of a file, CorruptedData when they are not what `cut` makes.
    """
    files: dict[str, bytes] = {}
    name, size, content = "", 0, io.BytesIO()
    for row in _rows(batches):
        if not name:
            name, size = _announced(row["file"], row["size"], files)
        if (row["file"], row["size"]) != (name, size) or content.tell() + len(row["piece"] or b"") > size:
            raise CorruptedData(
                f"received a chunk of {row['file']!r} while {name!r} was still missing "
                f"{counted(size - content.tell(), 'byte')}"
            )
        content.write(row["piece"] or b"")
        if content.tell() == size:
            files[name] = content.getvalue()
            name, content = "", io.BytesIO()
    if name:
        raise NetworkError(f"the part was truncated at byte {content.tell()} of {size} of {name!r}")
    return PartFiles(tuple(files.items()))


def _rows(batches: Iterable[pa.RecordBatch]) -> Iterator[dict[str, Any]]:
    for batch in batches:
        if not batch.num_rows or not batch.schema.equals(SCHEMA):
            raise CorruptedData(
                f"invalid chunk of a part file: {counted(batch.num_rows, 'row')} of {batch.schema.names}"
            )
        yield from batch.to_pylist()


def _announced(name: str | None, size: int | None, files: dict[str, bytes]) -> tuple[str, int]:
    plain = name and len(name) <= _LONGEST_NAME and not {"/", "\0"} & set(name) and name not in (".", "..")
    if not plain or name is None or size is None or name in files:
        raise CorruptedData(f"{name!r} is not a valid name for a part file")
    return name, size

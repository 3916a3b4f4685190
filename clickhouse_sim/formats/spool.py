"""Hold the blocks of a file back until all of it has been read."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from typing import BinaryIO

import pyarrow as pa

from replica.api.errors import NotEnoughSpace

_COMPRESSED = pa.ipc.IpcWriteOptions(compression="lz4", use_threads=False)


class Spool:
    """Blocks to be read once, in order. All but the last wait in a temporary file, so most files need none."""

    def __init__(self) -> None:
        self._file: BinaryIO | None = None
        self._written = 0
        self._last: pa.Table | None = None

    def add(self, block: pa.Table) -> None:
        """Raises NotEnoughSpace."""
        if self._last is not None:
            try:
                self._write(self._last)
            except OSError as problem:
                raise NotEnoughSpace(
                    f"cannot keep the checked rows in a temporary file: {problem.strerror or problem}. "
                    "Free some space, or set TMPDIR to another folder"
                ) from None
        self._last = block

    def _write(self, block: pa.Table) -> None:
        self._file = self._file or tempfile.TemporaryFile(buffering=0)  # noqa: SIM115
        with pa.ipc.new_stream(self._file, block.schema, options=_COMPRESSED) as writer:
            writer.write_table(block)
        self._written += 1

    def __iter__(self) -> Iterator[pa.Table]:
        last, self._last = self._last, None
        if self._file is not None:
            self._file.seek(0)
            for _ in range(self._written):
                yield pa.ipc.open_stream(self._file).read_all()
        if last is not None:
            yield last

    def close(self) -> None:
        if self._file is not None:
            self._file.close()

"""A mutated log entry is either rejected with a parse error or survives being written and read again."""

from __future__ import annotations

import tracemalloc
from dataclasses import replace

import pytest

from coordinator.api import Stat
from replica.api.errors import BadDataPartName, CannotParseText, NotImplementedInModel, UnknownFormatVersion
from replica.protocol.log_entry import LogEntry
from tests.replica.protocol.test_log_entry import ALTER, BODIES, HEAD, NEWER, OLDER
from tests.support.fuzzing import RUNS, mutations

CORPUS = [text.encode() for text in (ALTER, *NEWER, *OLDER, *(HEAD + body for body, _ in BODIES.values()))]
TOKENS = [text.encode() for text in (*"\n\t\r\\'\0,-_01479ä٣", "4294967295", "9" * 19, "9" * 5000, "0000", "into\n")]
STAT = Stat(*[0] * 11)


@pytest.mark.parametrize(("seed", "count"), RUNS)
def test_mutated_entries(seed: int, count: int) -> None:
    accepted = 0
    for data in mutations(CORPUS, TOKENS, seed, count):
        try:
            entry = LogEntry.from_znode(data, STAT)
        except (BadDataPartName, CannotParseText, NotImplementedInModel, UnknownFormatVersion) as error:
            assert len(str(error)) < 1000, data  # noqa: PT017
            continue
        accepted += data not in CORPUS
        again = LogEntry.parse(entry.to_text())
        assert again == replace(entry, format_version=entry.written_format_version), data
        assert again.virtual_parts == entry.virtual_parts
    assert accepted > count // 100


@pytest.mark.parametrize(
    "start", [HEAD[:-1], HEAD + "merge\nall_0_0_0\ninto\nall_0_0_1\ndeduplicate: 1\ndeduplicate_by_columns: '"]
)
@pytest.mark.parametrize("filler", ["xxx", "','", "x\\n"])
def test_a_long_line_needs_little_memory(start: str, filler: str) -> None:
    text = start + filler * 100_000
    tracemalloc.start()
    try:
        with pytest.raises(CannotParseText):
            LogEntry.parse(text)
        assert tracemalloc.get_traced_memory()[1] < 10 * len(text)
    finally:
        tracemalloc.stop()

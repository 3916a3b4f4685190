"""What SQLite and the reader of JSON say, in words that tell what to do."""

from __future__ import annotations

import json
import sqlite3

import pytest
from hypothesis import given
from hypothesis import strategies as st

from clickhouse_sim.ingest.json_reasons import why_no_json
from clickhouse_sim.ingest.partition_log import BadRequest
from clickhouse_sim.ingest.partition_log.wire import loaded
from clickhouse_sim.ingest.sqlite_files import reason


@pytest.mark.parametrize(
    ("code", "says"),
    [
        (sqlite3.SQLITE_CANTOPEN, "check that its directory exists"),
        (sqlite3.SQLITE_READONLY_DIRECTORY, "make the file and its directory writable"),
        (sqlite3.SQLITE_FULL, "the disk is full"),
        (sqlite3.SQLITE_BUSY, "another process has locked it"),
        (sqlite3.SQLITE_CORRUPT, "the file is damaged"),
        (sqlite3.SQLITE_IOERR_FSYNC, "check the disk"),
        (sqlite3.SQLITE_ERROR, "no such table"),
        (None, "no such table"),
    ],
)
def test_an_error_of_sqlite_says_what_to_do(code: int | None, says: str) -> None:
    problem = sqlite3.OperationalError("no such table")
    if code is not None:
        problem.sqlite_errorcode = code
    assert says in reason(problem)


@pytest.mark.parametrize(
    ("text", "says"),
    [
        (b"{", "Expecting property name enclosed in double quotes (column 2)"),
        (b"\n\n{", "(line 3, column 2)"),
        (b"[" * 100_000, "it is nested too deeply"),
        (b"1" * 10_000, "it has a number of more than 4,300 digits"),
        (b"\xff", "it is not valid UTF-8 (byte 1)"),
    ],
)
def test_what_is_no_json_is_said_without_python(text: bytes, says: str) -> None:
    with pytest.raises((ValueError, RecursionError)) as refusal:
        json.loads(text.decode())
    assert says in why_no_json(refusal.value)


@pytest.mark.parametrize("number", [b"1.000000000000000001", b"12345678901234567890.123456789", b"1e-400"])
def test_a_number_that_would_come_back_as_another_is_refused(number: bytes) -> None:
    with pytest.raises(BadRequest, match="send it as a string"):
        loaded(b'{"payload": %s}' % number)


@given(st.floats(allow_nan=False, allow_infinity=False), st.sampled_from(["%r", "%.17g", "%.20E"]))
def test_a_float_is_taken_however_it_is_printed(number: float, form: str) -> None:
    assert loaded(f'{{"payload": {form % number}}}'.encode()) == {"payload": number}

"""Implement `chsim dedupe`."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import asdict
from pathlib import Path
from typing import Any, BinaryIO, NoReturn, cast

from clickhouse_sim.cli.output.messages import narrate
from clickhouse_sim.formats.lines import MAX_LINE_LENGTH, line_too_long
from clickhouse_sim.formats.text import as_utf8
from clickhouse_sim.ingest.gateway import DedupeError, DedupeGateway, FilterReason, SqliteIdentityLedger
from clickhouse_sim.ingest.json_reasons import why_no_json
from clickhouse_sim.terminal.interrupts import interrupt_deferred
from clickhouse_sim.terminal.standard_streams import standard_input
from replica.api.errors import CannotParseText

_STDIN = Path("-")
_CHUNK_BYTES = 1 << 16


def run_dedupe(
    source: Path, gateway: DedupeGateway, ledger: SqliteIdentityLedger | None, *, tell_stats: bool
) -> None:
    """Copy the lines that the gateway accepts to standard output, unchanged and as soon as they arrive.

    With a ledger, each batch of claims is committed before its lines are written, so a crash in between loses lines
    instead of repeating them. Ctrl-C is deferred until they are written.

    Raises the gateway's errors, and CannotParseText for an invalid line after writing the lines before it.
    """
    target = sys.stdout.buffer
    together: Callable[[], AbstractContextManager[None]] = nullcontext if ledger is None else ledger.together
    number = 1
    without_identity = 0
    try:
        with _opened(source) as stream:
            # A filter passes on the bytes of a String, which ClickHouse's JSON formats write unescaped.
            for lines in _arriving_lines(as_utf8(stream, errors="surrogateescape")):
                with interrupt_deferred():
                    with together():
                        passed, unidentified, problem = _filtered(lines, number, gateway)
                    _write(target, b"".join(line + b"\n" for line in passed))
                # Warn at once, because a stream may never end. With --stats, stderr stays one JSON object.
                if unidentified and not without_identity and not tell_stats:
                    narrate(
                        f"Warning: line {unidentified[0]} has no identity and is not deduplicated. "
                        'Give each event a non-empty string "id", or both "nodeId" and "sequence".'
                    )
                without_identity += len(unidentified)
                if problem is not None:
                    raise problem
                number += len(lines)
    finally:
        if tell_stats:
            narrate(json.dumps({**asdict(gateway.get_stats()), "accepted_without_identity": without_identity}))
        elif without_identity > 1:
            narrate(f"Warning: {without_identity:,} events had no identity and were not deduplicated.")
        gateway.destroy()
        if ledger is not None:
            ledger.close()


def _write(target: BinaryIO, data: bytes) -> None:
    while data:  # a signal cuts a write to an unbuffered pipe short
        data = data[target.write(data) :]
    target.flush()


def _opened(source: Path) -> AbstractContextManager[BinaryIO]:
    return nullcontext(standard_input()) if source == _STDIN else source.open("rb")


def _arriving_lines(stream: BinaryIO) -> Iterator[Sequence[bytes]]:
    """Yield batches of lines as they arrive, without line feeds, including an unterminated last line."""
    begun: list[bytes] = []
    number, length = 1, 0  # of the unfinished line
    while chunk := cast(Any, stream).read1(_CHUNK_BYTES):
        length += len(chunk.partition(b"\n")[0])
        if length > MAX_LINE_LENGTH:
            raise line_too_long(number)
        complete, end, rest = chunk.rpartition(b"\n")
        if end:
            yield (b"".join(begun) + complete).split(b"\n")
            begun.clear()
            number, length = number + chunk.count(b"\n"), len(rest)
        begun.append(rest)
    if last := b"".join(begun):
        yield [last]


def _filtered(
    lines: Sequence[bytes], first_number: int, gateway: DedupeGateway
) -> tuple[list[bytes], list[int], CannotParseText | DedupeError | None]:
    """Return the accepted lines, the numbers of those without an identity, and the error that ended the batch."""
    passed, unidentified = [], []
    for number, line in enumerate(lines, start=first_number):
        try:
            text = line.strip()
            if text and (result := gateway.filter_with_result(_event(text, number))).accepted:
                passed.append(line)
                if result.reason is FilterReason.ACCEPTED_WITHOUT_IDENTITY:
                    unidentified.append(number)
        except (CannotParseText, DedupeError) as problem:
            return passed, unidentified, problem
    return passed, unidentified, None


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


_DECODER = json.JSONDecoder(parse_constant=_refuse_constant, strict=False)


def _event(text: bytes, number: int) -> dict[str, object]:
    """Parse one line. Bytes that are not UTF-8 are preserved."""
    try:
        decoded = text.decode("utf-8", "surrogateescape")
        event, end = _DECODER.raw_decode(decoded)
        if end != len(decoded):
            raise ValueError(f"unexpected data after column {end}")
    except (ValueError, RecursionError) as problem:
        raise CannotParseText(f"Line {number} is not a JSON object on one line: {why_no_json(problem)}") from None
    if not isinstance(event, dict):
        raise CannotParseText(f"Line {number} is not a JSON object: {text[:50].decode(errors='replace')}")
    return event

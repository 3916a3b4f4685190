"""The protocol in which `chsim sql` and `chsim insert` have a replica run a script.

The replica parses and runs every statement, and words its results. The client only prints them, so it starts quickly.

A script takes one Flight exchange. Its descriptor is a `ScriptRequest`, and the client's first message is the text.
Every message of the replica begins with a `Reply`. The replica waits for the client before each statement and each
block. A client that is interrupted therefore knows the one that may have taken effect, and nothing runs after it.

    replica                     client
                            <-  DATA INSERT INTO t FORMAT CSV
    STATEMENT 1 of 1        ->
                            <-  DATA the trace's id, and the stopped replicas
    INPUT                   ->
                            <-  DATA 1,a                  (repeated until DATA is empty)
    BLOCK 0, with 1 row     ->
                            <-  DATA
    OUTCOME stored          ->

A shell keeps a session on the replica with a second exchange, which has `holds_session` and no script.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum


@dataclass(frozen=True, slots=True)
class ScriptRequest:
    output_format: str = ""  # the value of `--format`
    pinned: bool = False  # `--replica` has named the server, so ON CLUSTER is never implied
    sends_blocks: bool = False  # the client parses the rows of an INSERT itself, as `chsim insert` does
    settings: Mapping[str, str] = field(default_factory=dict)  # of every statement
    session: str = ""  # the id of a held session; without one, the session ends with the script
    holds_session: bool = False  # create that session, and keep it until the client ends this exchange


class Reply(Enum):
    """The first byte of a replica's message. Names in backquotes are the keys of a JSON object that follows."""

    # These wait for a response.
    STATEMENT = b"S"  # `number`, `count`, `beginning`. The response has `traces`, `paused` and `stopped`.
    BLOCK = b"B"  # `number`, `rows`, `advice` on a retry. The response is empty, and lets the block be stored.
    INPUT = b"I"  # the response has the next bytes, or with `sends_blocks` a record batch; it is empty at the end

    # These do not.
    OUTCOME = b"O"  # of the last block: `values` for programs, `result` for people, `has_failed`, `advice`
    LISTING = b"L"  # `columns`, `rows`
    ROWS = b"R"  # the first rows of a query's result, for `decode_answer`
    DATA = b"D"  # a piece of a result, in the format of the query's FORMAT clause
    TEXT = b"T"  # a piece of a result, in the format of `--format`
    NOTE = b"N"  # a sentence for stderr
    SLOW = b"W"  # a sentence for stderr, if the statement takes long
    SESSION = b"C"  # `sql` and `database` after a SET or USE; empty once a held session exists
    ERROR = b"E"  # the JSON of a ClickHouseError, which ends the script


class Input(Enum):
    """The first byte of a client's message. Flight would take an empty message for the end of the exchange."""

    DATA = b"D"
    ERROR = b"E"  # the JSON of the ClickHouseError with which the client's file has failed

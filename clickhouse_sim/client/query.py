"""Let a running replica execute a query of `chsim sql`, which saves the client the start of a SQL engine.

The request is the JSON object `{"sql": …, "format": …}` in the descriptor of a Flight exchange. Each reply is a
metadata message whose first byte is a `Reply`. A server that does not accept the query has run nothing.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from enum import Enum

from clickhouse_sim.client.flight import EndpointClient
from replica.api.errors import Aborted, ClickHouseError, error_from_json


class Reply(Enum):
    ACCEPTED = b"A"  # comes first
    WARNING = b"W"
    ROWS = b"R"  # a piece of the result, for `decode_answer`
    DATA = b"D"  # a piece of the result, in the format of the query's FORMAT clause
    TEXT = b"T"  # a piece of the result, in the format of `--format`
    ERROR = b"E"  # comes last


def send_query(client: EndpointClient, sql: str, output_format: str) -> Iterator[tuple[Reply, bytes]] | None:
    """Return the warnings and the pieces of the result, or None if the server did not accept the query.

    Raises Aborted. The iterator raises the query's ClickHouseError.
    """
    messages = client.exchange(json.dumps({"sql": sql, "format": output_format}).encode())
    try:
        is_accepted = next(messages, None) == Reply.ACCEPTED.value
    except Aborted:  # the replica's SQL engine has failed, which the client's own would hide
        raise
    except ClickHouseError:  # the client then runs the statement itself, and reports the error
        return None
    return map(_decoded, messages) if is_accepted else None


def _decoded(message: bytes) -> tuple[Reply, bytes]:
    reply, content = Reply(message[:1]), message[1:]
    if reply is Reply.ERROR:
        raise error_from_json(content.decode())
    return reply, content

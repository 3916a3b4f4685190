"""The quick path of `chsim sql`: a single query runs in the replica, whose modules and SQL engine are loaded."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from pathlib import Path

from clickhouse_sim.cli.output.listing import Listing
from clickhouse_sim.cli.output.messages import narrate
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.cli.output.screen import write
from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.client.query import Reply, send_query
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.cluster.settings import Backend
from clickhouse_sim.sql.answer import Answer, decode_answer
from clickhouse_sim.terminal.escaping import printable
from replica.api.errors import ClickHouseError

NO_ROWS = "The query returned no rows."
_PRETTY_ROWS = 1000  # output_format_pretty_max_rows


def run_in_replica(text: str, folder: Path, replica: str | None, renderer: Renderer) -> bool:
    """Print the result of a query and return True, or return False if nothing has run and the caller must run it."""
    cluster = Cluster(ClusterFolder(folder))
    try:
        # In a container or behind a partition, a replica reaches other servers than the client does.
        if cluster.folder.settings().backend is not Backend.PROCESS or cluster.folder.cuts():
            return False
        name, address = cluster.chosen_replica(replica)
    except ClusterError:
        return False
    with EndpointClient(address, name=name) as client:
        if (replies := send_query(client, text)) is None:
            return False
        try:
            _show(replies, renderer)
        except ClickHouseError:
            from clickhouse_sim.cli.actions.writable import explaining_coordinator_outage

            with explaining_coordinator_outage(cluster):
                raise
    return True


def _show(replies: Iterable[tuple[Reply, bytes]], renderer: Renderer) -> None:
    pieces = []
    for reply, content in replies:
        if reply is Reply.WARNING:
            narrate(content.decode(errors="surrogateescape"))
        elif reply is Reply.DATA:
            show_formatted(content)
        else:
            pieces.append(content)
    if pieces:
        show_answer(decode_answer(b"".join(pieces)), renderer)


def show_answer(answer: Answer, renderer: Renderer) -> None:
    rows, notes = answer.rows, []
    if renderer.is_pretty and len(rows) > _PRETTY_ROWS:
        notes = [f"These are the first {_PRETTY_ROWS:,} of {len(rows):,} rows. To see all, use --format csv."]
        rows = rows[:_PRETTY_ROWS]
    renderer.listing(Listing(answer.columns, rows, notes=notes, null="NULL", when_empty=NO_ROWS))


def show_formatted(data: bytes) -> None:
    """Print output in one of ClickHouse's formats. On a terminal, control characters are escaped."""
    write(printable(data.decode(errors="surrogateescape")) if sys.stdout.isatty() else data)

"""The quick path of `chsim sql`: a single query runs in the replica, whose modules and SQL engine are loaded."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from itertools import groupby
from operator import itemgetter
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
from clickhouse_sim.sql.query.results.answer import NO_ROWS, decode_answer
from clickhouse_sim.terminal.escaping import printable
from replica.api.errors import ClickHouseError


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
        if (replies := send_query(client, text, renderer.format)) is None:
            return False
        try:
            show_replies(replies, renderer)
        except ClickHouseError:
            from clickhouse_sim.cli.actions.writable import explaining_coordinator_outage

            with explaining_coordinator_outage(cluster):
                raise
    return True


def show_replies(replies: Iterable[tuple[Reply, bytes]], renderer: Renderer) -> None:
    """Print a result and its warnings. On a terminal, control characters are escaped."""
    for reply, group in groupby(replies, itemgetter(0)):
        pieces = map(itemgetter(1), group)
        if reply is Reply.ROWS:
            answer = decode_answer(b"".join(pieces))
            renderer.listing(Listing(answer.columns, answer.rows, null="NULL", when_empty=NO_ROWS))
            continue
        for piece in pieces:
            if reply is Reply.WARNING:
                narrate(piece.decode(errors="surrogateescape"))
            elif reply is Reply.TEXT:
                renderer.formatted(piece)
            else:
                write(printable(piece.decode(errors="surrogateescape")) if sys.stdout.isatty() else piece)

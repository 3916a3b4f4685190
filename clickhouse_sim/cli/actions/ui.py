"""Implementation of `chsim ui`."""

from __future__ import annotations

from clickhouse_sim.cli.actions.origin import Origin, require_tables
from clickhouse_sim.cli.output.messages import narrate, told_if_slow
from clickhouse_sim.cli.output.screen import write
from clickhouse_sim.inspector.ui.documents import Documents
from clickhouse_sim.inspector.ui.server import PageServer


def serve_page(table: str | None, port: int, refresh: float | None, stuck_after: float, origin: Origin) -> None:
    """Read the source once, so that its errors end the command, and serve until interrupted."""
    documents = Documents(origin.source, table or "", stuck_after, refresh or (1 if origin.is_local else 10))
    with PageServer(documents, port) as server:
        with told_if_slow("Reading the tables. To read less, name a table or a path."):
            overview = documents.overview()
        # A table whose znodes are gone appears only in findings.
        if not any(each["table"] for each in overview["findings"]):
            require_tables(table, [each["path"] for each in overview["tables"]], {})
        write(f"{server.url}\n")
        narrate("Open this URL in a browser. Press Ctrl-C to stop.")
        server.serve_forever()

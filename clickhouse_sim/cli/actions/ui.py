"""Implementation of `chsim ui`."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace

from clickhouse_sim.cli.actions.origin import Origin, reading_notice, require_tables
from clickhouse_sim.cli.output.messages import narrate, reporting_if_slow
from clickhouse_sim.cli.output.screen import write
from clickhouse_sim.inspector.diagnosis.causes import STUCK_AFTER_SECONDS
from clickhouse_sim.inspector.sources.http_server import HttpServer
from clickhouse_sim.inspector.sources.session import KeptSession
from clickhouse_sim.inspector.ui.documents import Documents
from clickhouse_sim.inspector.ui.server import PageServer


def serve_page(
    table: str | None,
    port: int,
    refresh: float | None,
    stuck_after: float,
    origin: Origin,
    accepted: tuple[str, ...] = (),
) -> None:
    """Read the source once, so that its errors end the command, and serve until interrupted."""
    refresh = refresh or (1 if origin.is_local else 10)
    options, session = source_options(origin, stuck_after), KeptSession()
    documents = Documents(
        replace(origin, session=session).source, table or "", stuck_after, refresh, options, accepted
    )
    with closing(session), PageServer(documents, port) as server:
        with reporting_if_slow(reading_notice("the tables", table)):
            overview = documents.overview()
        # A table whose znodes are gone appears only in findings.
        if not overview["ddl"] and not any(each["table"] for each in overview["findings"]):
            require_tables(table, [each["path"] for each in overview["tables"]], {})
        write(f"{server.url}\n")
        narrate("Open this URL in a browser. Press Ctrl-C to stop.")
        server.serve_forever()


def source_options(origin: Origin, stuck_after: float) -> list[str]:
    """Return the options that read the same source from any directory, without credentials."""
    paths = {
        "--dir": origin.folder if origin.is_local else None,
        "--snapshot": origin.snapshot,
        "--tls-ca": origin.tls_ca,
        "--tls-cert": origin.tls_cert,
        "--tls-key": origin.tls_key,
    }
    options = ["--zookeeper", origin.zookeeper] if origin.zookeeper else []
    if origin.tls:
        options.append("--tls")
    for url in origin.clickhouse:
        options += ["--clickhouse", HttpServer(url).name]
    for cluster in origin.clusters:
        options += ["--cluster", cluster]
    for name, path in paths.items():
        if path:
            options += [name, str(path.absolute())]
    if origin.rate != Origin.rate:
        options += ["--rate", f"{origin.rate:g}"]
    if stuck_after != STUCK_AFTER_SECONDS:
        options += ["--stuck-after", f"{stuck_after:g}"]
    return options

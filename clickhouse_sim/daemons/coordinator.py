"""The process of a coordination service."""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.folder import write_ready
from clickhouse_sim.daemons.ports import require_free
from clickhouse_sim.daemons.process_log import log_to_stderr, noting_full_disk
from coordinator.service import server
from coordinator.service.journal_files import JournalDamaged, JournalInUse


def serve(listen: tuple[str, int], folder: Path, tick_ms: int) -> None:
    """Serve until SIGTERM or SIGINT; `ready.json` in the folder says where, once it does.

    Raises ClusterError when the address is taken, or the journal in the folder cannot be used.
    """
    log_to_stderr()
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "ready.json").unlink(missing_ok=True)  # of a life that ended by force

    def on_ready(address: str) -> None:
        write_ready(folder, endpoint=address)
        logging.getLogger(__name__).info("serving on %s", address)

    host, port = listen
    require_free(host, port)
    try:
        with noting_full_disk(folder):
            asyncio.run(server.serve(f"{host}:{port}", folder / "journal", tick_ms=tick_ms, on_ready=on_ready))
    except (JournalInUse, JournalDamaged) as problem:
        raise ClusterError(str(problem)) from None

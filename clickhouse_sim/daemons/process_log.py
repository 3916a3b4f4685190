"""How the processes of a cluster log: to stderr, which `up` leads into a file."""

from __future__ import annotations

import logging
import sys

from clickhouse_sim.terminal.escaping import printable


class _EscapingFormatter(logging.Formatter):
    """Escapes control characters, because log messages quote names that clients choose."""

    def format(self, record: logging.LogRecord) -> str:
        return printable(super().format(record))


def log_to_stderr() -> None:
    """One line a message, from INFO on."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(_EscapingFormatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
    logging.basicConfig(handlers=[handler], level=logging.INFO)
    logging.getLogger("kazoo").setLevel(logging.WARNING)

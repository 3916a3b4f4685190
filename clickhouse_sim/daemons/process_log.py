"""The logging of a server process: to stderr, which `chsim up` redirects to a file."""

from __future__ import annotations

import logging
import sys

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.terminal.escaping import printable


class _SafeFormatter(logging.Formatter):
    """Hides credentials and escapes control characters, because log messages quote what clients send."""

    def format(self, record: logging.LogRecord) -> str:
        return printable(redacted(super().format(record)))


def log_to_stderr() -> None:
    """Log messages of level INFO and above."""
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(_SafeFormatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
    logging.basicConfig(handlers=[handler], level=logging.INFO)
    logging.getLogger("kazoo").setLevel(logging.WARNING)

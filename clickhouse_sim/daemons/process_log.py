"""The logging of a server process: to stderr, which `chsim up` redirects to a file."""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.folder import DISK_FULL
from clickhouse_sim.terminal.escaping import printable
from replica.api.errors import is_disk_full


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


@contextmanager
def noting_full_disk(folder: Path) -> Iterator[None]:
    """Raise ClusterError if a member's process stops on a full disk, and leave an empty file that says so.

    Its log may have no room for the reason. See `ClusterFolder.why_stopped`.
    """
    try:
        yield
    except OSError as problem:
        if not is_disk_full(problem):
            raise
        with suppress(OSError):
            (folder / DISK_FULL).touch()
        raise ClusterError(f"the disk of {folder} is full: free some space there, then start again") from None

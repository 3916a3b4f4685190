"""The port through which a server reports reaching a fault point."""

from __future__ import annotations

from typing import Any

from replica.api.commands import FaultCommand
from replica.api.errors import SupportIsDisabled
from replica.api.fault_points import Point
from replica.protocol.log_entry import LogEntry


class FaultPoints:
    """Does nothing, and does not yield to the event loop. An adapter may wait, raise or end the process."""

    async def reach(self, point: Point, table: str, zookeeper_path: str = "") -> None:
        """`table` is `db.name`.

        `zookeeper_path` is given for a replicated table at the points of a commit, a read and its background work.
        At BEFORE_WAIT, it is the path of the awaited replica.
        """

    def holds(self, zookeeper_path: str, entry: LogEntry) -> bool:
        """Return True to postpone a queue entry, until the table's `queue_changed` is set."""
        return False

    def execute(self, command: FaultCommand) -> list[dict[str, Any]]:
        raise SupportIsDisabled("This server does not inject faults")

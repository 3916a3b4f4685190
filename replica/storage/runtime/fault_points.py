"""The port through which a server reports reaching a fault point."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from replica.api.commands import FaultCommand
from replica.api.errors import SupportIsDisabled
from replica.api.fault_points import Point
from replica.protocol.log_entry import LogEntry

if TYPE_CHECKING:
    import numpy as np
    import pyarrow as pa


@dataclass(frozen=True, slots=True)
class Sharding:
    """The `shards` that a Distributed table has computed for its rows, among the `choices` that have a weight.

    `keys` are the values of the sharding key, or None if the whole block goes to one random shard.
    """

    table: str
    rows: pa.Table
    keys: np.ndarray | None
    shards: np.ndarray
    choices: Sequence[int]
    is_random: bool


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

    def placed(self, sharding: Sharding) -> np.ndarray:
        """Return the shard of each row. An adapter may decide what would be left to chance."""
        return sharding.shards

    def received(self, table: str, rows: pa.Table) -> None:
        """The current insert has brought these rows to a table with parts, before deduplication and merging."""

    def queued(self, file: str) -> None:
        """The current insert has added a file to a send queue."""

    def sending(self, files: Sequence[str]) -> None:
        """The current task is about to send these files of a send queue."""

    def execute(self, command: FaultCommand) -> list[dict[str, Any]]:
        raise SupportIsDisabled("This server does not inject faults")

"""What an operator can find out without a query. docs/internals/simulation.md lists each of these by name."""

from __future__ import annotations

from replica.storage.parts.file_names import DETACHED, table_folder
from tests.remedies.deployment import Deployment, Keys, TableName
from tests.remedies.inventory import keys_in
from tests.remedies.orders import MISTAKE


class Facts:
    """The only way from the operator's decisions to the simulator's truth."""

    def __init__(self, cluster: Deployment) -> None:
        self._cluster = cluster

    def servers_down(self) -> set[str]:
        return set(self._cluster.replicas) - set(self._cluster.world.running)

    def disk_is_gone(self, server: str, table: TableName) -> bool:
        return not self._cluster.world.images[server].exists(table_folder(*table))

    def keeper_was_restored(self) -> bool:
        return self._cluster.is_keeper_restored

    def rows_in_directory(self, server: str, table: TableName, part: str) -> Keys:
        """The remedy says how: attach a copy of the detached part to an empty table."""
        return keys_in(self._cluster.world.images[server], f"{table_folder(*table)}/{DETACHED}/{part}")

    def rows_in_source(self, server: str, table: TableName) -> Keys:
        """Return the rows that the application has written to the server's shard, and has not deleted or detached."""
        return self._cluster.rows_of(table, server).written()

    def deleted_rows(self, server: str, table: TableName) -> set[int]:
        """Return the keys that the application has deleted or detached."""
        rows = self._cluster.rows_of(table, server)
        return rows.deleted | rows.detached

    def tables_with_rows(self, server: str) -> list[tuple[TableName, list[str]]]:
        """Return the tables that the application writes to, each with the servers of this one's shard."""
        return [(table, self._cluster.shard(server)) for table in self._cluster.judged]

    def is_mistake(self, command: str) -> bool:
        return MISTAKE in command

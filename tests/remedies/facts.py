"""What an operator can find out without a query. docs/internals/simulation.md lists each of these by name."""

from __future__ import annotations

from replica.storage.parts.file_names import DETACHED, table_folder
from tests.remedies.deployment import Deployment, Keys, TableName
from tests.remedies.inventory import keys_in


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

    def an_insert_went_to_several(self, table: TableName) -> bool:
        """Whether copies of the table that do not replicate to each other have rows of the same insert."""
        return table in self._cluster.with_copied_inserts

    def equal_rows_are_copies(self, server: str, table: TableName) -> bool:
        """Whether equal rows in such copies, on the server's shard, always come from one insert."""
        return not self._cluster.rows_of(table, server).apart

    def detached_on_purpose(self, server: str, table: TableName, part: str) -> bool:
        """Whether the directory has only rows that the operator took out with DETACH PARTITION."""
        keys = self.rows_in_directory(server, table, part)
        return bool(keys) and keys.keys() <= self._cluster.rows_of(table, server).detached

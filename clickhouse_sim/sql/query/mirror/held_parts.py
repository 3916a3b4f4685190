"""Keep an engine's MergeTree table in step with a replica's parts, at the cost of what has changed.

For each partition, the engine's table has the first of its parts, in their order. It has all of them unless the
running queries skip that partition. A new part is added with ATTACH PARTITION, which gives it another name, so a
query that can see names has the whole table attached again.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

import pyarrow as pa

from clickhouse_sim.sql.query.mirror.objects import Demand, Mirrored, Part
from clickhouse_sim.sql.query.mirror.part_folders import PartFolder, Scratch, attach_statement, write_parts
from replica.definition.sql_engine.port import Connection
from replica.protocol.quoting import string_literal
from replica.storage.parts.row_mask import ROW_EXISTS

_DROP_COST = 4  # dropping a part takes as long as attaching this many with the table


_Key = tuple[str, str, frozenset[str] | None]  # the definition, the part's key, and the columns if narrowed
_Attached = dict[str, list[tuple[Part, PartFolder]]]  # by partition id


class HeldParts:
    """The part folders under one name. The caller holds the name's lock."""

    def __init__(self) -> None:
        self._folders: dict[str, dict[_Key, PartFolder]] = defaultdict(dict)  # by owner
        self._scratch = Scratch()
        self._attached: _Attached = {}
        self._definition = self._data_folder = ""  # of the engine's table, if that is known
        self._has_names = False
        self._complete_with: frozenset[str] | None = None  # the columns with which all parts are attached

    @property
    def disk_bytes(self) -> int:
        return sum(folder.size for folders in self._folders.values() for folder in folders.values())

    def serves(self, demand: Demand) -> bool:
        """Return whether the table that was last attached has all parts, as the demand needs them."""
        if self._complete_with is None or not demand.columns <= self._complete_with:
            return False
        return self._has_names or not demand.needs_names

    def has_narrowed_part_of(self, table: Mirrored) -> bool:
        keys = {part.key for part in table.listed if part.is_narrowed}
        return bool(keys) and any(key in keys for folders in self._folders.values() for _, key, _ in folders)

    def missing(self, connection: Connection, table: Mirrored, demand: Demand) -> list[Part]:
        """Remove the folders that the table's owner no longer needs, and return the parts without one."""
        folders, needed = self._of(table), {_key(table, part, demand): part for part in table.listed}
        connection.remove([folders.pop(key).path for key in list(folders) if key not in needed])
        return [part for key, part in needed.items() if key not in folders]

    def write(
        self, connection: Connection, table: Mirrored, demand: Demand, parts: Sequence[Part], rows: Sequence[pa.Table]
    ) -> None:
        """Write parts, given their rows with the columns of `Mirrored.columns_of`. Another query may have done so."""
        keeps_masks = ROW_EXISTS in demand.columns
        for part, folder in list(write_parts(connection, self._scratch, table, parts, rows, keeps_masks=keeps_masks)):
            if self._of(table).setdefault(_key(table, part, demand), folder) is not folder:
                connection.remove([folder.path])

    def update(self, connection: Connection, name: str, table: Mirrored, demand: Demand) -> bool:
        """Bring the engine's table up to date in place. Return False if it must be attached again.

        While the table's key and the demand stay the same, this only adds parts, so queries may be running.
        """
        if self._definition != table.definition:
            return False
        wanted, attached = self._available(table, demand), self._attached
        if demand.needs_names and not (self._has_names and wanted == attached):
            return False
        stale = [each for each, parts in attached.items() if wanted.get(each, [])[: len(parts)] != parts]
        dropped = sum(len(attached[each]) for each in stale)
        if dropped * _DROP_COST > sum(map(len, attached.values())) - dropped:
            return False
        self.forget_table()  # until the statements have succeeded
        actions = [f"DROP PARTITION ID {string_literal(each)}" for each in stale]
        kept = {each: len(parts) for each, parts in attached.items() if each not in stale}
        if added := [pair for each, parts in wanted.items() for pair in parts[kept.get(each, 0) :]]:
            connection.link({f"{self._data_folder}/detached/{part.name}": folder.path for part, folder in added})
            actions.append("ATTACH PARTITION ALL")
        if actions:
            self._has_names = False
            connection.query("; ".join(f"ALTER TABLE {name} {action}" for action in actions))
        self._note(table, demand, wanted)
        return True

    def attach_statement(self, connection: Connection, name: str, table: Mirrored, demand: Demand) -> str:
        """Return the statement that attaches the table under the parts' real names. Call `note_attached` after it."""
        partitions = self._available(table, demand).values()
        paths = {part.name: folder.path for parts in partitions for part, folder in parts}
        statement, self._data_folder = attach_statement(connection, name, table, paths)
        self._has_names = True
        return statement

    def note_attached(self, table: Mirrored, demand: Demand) -> None:
        self._note(table, demand, self._available(table, demand))

    def forget_table(self) -> None:
        self._definition, self._complete_with = "", None

    def remove_folders(self, connection: Connection) -> None:
        connection.remove([folder.path for folders in self._folders.values() for folder in folders.values()])
        self._folders.clear()
        self._scratch.drop(connection)

    def _note(self, table: Mirrored, demand: Demand, attached: _Attached) -> None:
        self._definition, self._attached = table.definition, attached
        is_complete = sum(map(len, attached.values())) == len(table.listed)
        self._complete_with = demand.columns if is_complete else None

    def _of(self, table: Mirrored) -> dict[_Key, PartFolder]:
        return self._folders[table.parts.owner if table.parts else ""]

    def _available(self, table: Mirrored, demand: Demand) -> _Attached:
        """Return the parts of each partition, up to the first without a folder."""
        folders, gaps = self._of(table), set[str]()
        found: _Attached = {}
        for part in table.listed:
            partition = part.name.partition_id
            if partition not in gaps and (folder := folders.get(_key(table, part, demand))):
                found.setdefault(partition, []).append((part, folder))
            else:
                gaps.add(partition)
        return found


def _key(table: Mirrored, part: Part, demand: Demand) -> _Key:
    return table.definition, part.key, demand.columns if part.is_narrowed else None

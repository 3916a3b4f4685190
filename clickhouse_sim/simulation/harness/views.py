"""Materialized views on the simulated table, and their expected output.

All replicas start with the same randomly chosen topology: one view, a chain, two parallel views, a chain through an
Alias, or a join into a Null table that feeds a view with an inner table.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from types import MappingProxyType

from clickhouse_sim.simulation.harness.client import SimulatedClient
from clickhouse_sim.simulation.harness.seen_by_views import SeenByViews
from clickhouse_sim.simulation.model.client_history import ROWS_PER_BLOCK
from clickhouse_sim.simulation.model.standard_table import DEFINITION
from replica.api.commands import (
    ColumnDefinition,
    CreateAlias,
    CreateMemoryTable,
    CreatePlainView,
    CreateTable,
    CreateView,
)
from replica.protocol.znodes import TableZnodes
from replica.server.service.server import DEFAULT_DATABASE
from replica.storage.runtime.environment import Chance

Row = tuple[int, str, int]
"""The key of a derived row, the text of its block, and how many rows it stands for."""

_COLUMNS = (
    ColumnDefinition("k", "UInt64"),
    ColumnDefinition("v", "String"),
    ColumnDefinition("n", "UInt64", "1"),
)
_FAR = 1_000_000
_OWNER_UUID = "00000000-0000-4000-8000-000000000001"
_INNER = f".inner_id.{_OWNER_UUID}"


@dataclass(frozen=True, slots=True)
class ViewShape:
    """`targets` by name, each with the rows that a block, by its number, must leave there.

    `views` are pairs of a target and a SELECT, and `aliases` pairs of an alias and its target. `rowless`
    are the Null tables and plain views that the views use.
    """

    name: str
    views: tuple[tuple[str, str], ...]
    targets: Mapping[str, Callable[[int], list[Row]]]
    aliases: tuple[tuple[str, str], ...] = field(default=())
    rowless: tuple[CreateMemoryTable | CreatePlainView, ...] = ()

    def znodes(self) -> dict[str, TableZnodes]:
        """Return the znodes of each target, by its name."""
        return {name: TableZnodes(f"/clickhouse/tables/01/{name}") for name in self.targets}

    async def create(
        self, client: SimulatedClient, replica: str, settings: Mapping[str, str], seen: SeenByViews
    ) -> None:
        """The targets, the aliases and then the views, on one replica. Raises as `SimulatedClient.execute`."""
        for target in self.targets:
            if target != _INNER:
                await client.execute(replica, _target(target, settings))
        for definition in self.rowless:
            await client.execute(replica, definition)
        for alias, target in self.aliases:
            await client.execute(
                replica, CreateAlias(DEFAULT_DATABASE, alias, DEFAULT_DATABASE, target, (DEFAULT_DATABASE, target))
            )
        for number in range(len(self.views)):
            seen.creating(replica, number)
            view = self.view(number)
            if view.target_table == _INNER:
                view = replace(view, uuid=_OWNER_UUID, inner=_target(_INNER, settings))
            await client.execute(replica, view)
            seen.created(replica, number)

    def droppable(self) -> list[int]:
        """The numbers of the views whose rows outlive them."""
        return [number for number, (target, _) in enumerate(self.views) if target != _INNER]

    def view(self, number: int) -> CreateView:
        """The statement that makes one of the views, unless it is there."""
        target, select = self.views[number]
        return CreateView(
            *(DEFAULT_DATABASE, f"view_{number}"),
            *(DEFAULT_DATABASE, target),
            *(DEFAULT_DATABASE, _source_of(select)),
            select=select,
            if_not_exists=True,
            joined=tuple((DEFAULT_DATABASE, rest.split()[0]) for rest in select.split(" JOIN ")[1:]),
        )

    def way_to(self, target: str) -> tuple[int, ...]:
        """The numbers of the views on the way from the table to a target."""
        names = {target, *(alias for alias, each in self.aliases if each == target)}
        (last,) = (number for number, (into, _) in enumerate(self.views) if into in names)
        source = _source_of(self.views[last][1])
        before = dict(self.aliases).get(source, source)
        return (*(self.way_to(before) if before != DEFINITION.table else ()), last)

    def rows(self, target: str, times: Mapping[int, int]) -> Counter[Row]:
        """Return the rows of a target, given how often each block was inserted."""
        made: Counter[Row] = Counter()
        for number, count in times.items():
            for row in self.targets[target](number):
                made[row] += count
        return made


def draw_shape(chance: Chance) -> ViewShape:
    """One of `SHAPES`."""
    return chance.choose("shape of the views", SHAPES)


def _source_of(select: str) -> str:
    return select.split(" FROM ")[1].split()[0]


def _target(name: str, settings: Mapping[str, str]) -> CreateTable:
    return replace(
        DEFINITION,
        table=name,
        columns=_COLUMNS,
        zookeeper_path=f"/clickhouse/tables/{{shard}}/{name}",
        partition_by="k % 8",
        settings=dict(settings),
    )


def _moved(number: int) -> list[Row]:
    keys = range(number * ROWS_PER_BLOCK, (number + 1) * ROWS_PER_BLOCK)
    return [(key + _FAR, f"block {number}", 1) for key in keys]


def _counted(number: int) -> list[Row]:
    return [(number * ROWS_PER_BLOCK, f"block {number}", ROWS_PER_BLOCK)]


def _moved_and_counted(number: int) -> list[Row]:
    return [(key + _FAR, text, count) for key, text, count in _counted(number)]


def _move(source: str) -> str:
    return f"SELECT k + {_FAR} AS k, v FROM {source}"


def _count(source: str) -> str:
    """It makes other rows than it is given, but of each block its own."""
    return f"SELECT min(k) AS k, v, count() AS n FROM {source} GROUP BY v ORDER BY v"


SHAPES = (
    ViewShape("one", (("counted", _count("t")),), MappingProxyType({"counted": _counted})),
    ViewShape(
        "chain",
        (("moved", _move("t")), ("counted", _count("moved"))),
        MappingProxyType({"moved": _moved, "counted": _moved_and_counted}),
    ),
    ViewShape(
        "side by side",
        (("moved", _move("t")), ("counted", _count("t"))),
        MappingProxyType({"moved": _moved, "counted": _counted}),
    ),
    # A view that changes the row count is placed only behind the Alias, so that earlier rows stay identifiable.
    ViewShape(
        "through an alias",
        (("door", _move("t")), ("counted", _count("door"))),
        MappingProxyType({"moved": _moved, "counted": _moved_and_counted}),
        (("door", "moved"),),
    ),
    ViewShape(
        "join, Null and inner table",
        (("relay", "SELECT k + far AS k, v FROM t CROSS JOIN distance"), (_INNER, _count("relay"))),
        MappingProxyType({_INNER: _moved_and_counted}),
        rowless=(
            CreateMemoryTable(DEFAULT_DATABASE, "relay", _COLUMNS, discards=True),
            CreatePlainView(
                DEFAULT_DATABASE, "distance", f"SELECT {_FAR} AS far", (ColumnDefinition("far", "UInt32"),)
            ),
        ),
    ),
)

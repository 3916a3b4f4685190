"""Execute a schema's definitions once per process, and start later clusters from a copy of what they stored.

Only the statements before the first one with another effect, such as INSERT or SYSTEM STOP MERGES, are stored, so a
restart loses nothing. On request, a second state also has the inserts, unless they have left rows in memory.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence, Set
from dataclasses import dataclass, replace

from clickhouse_sim.simulation.world.disk_image import DiskImage
from clickhouse_sim.sql.execute.temporary_routing import is_temporary
from clickhouse_sim.sql.session.context import Profile
from clickhouse_sim.sql.session.session import ContextChange
from clickhouse_sim.sql.session.temporary.names import TEMPORARY_DATABASE
from clickhouse_sim.sql.statements.create.create import DerivedCreate
from clickhouse_sim.sql.statements.drop import SYNCHRONOUS_DROP
from clickhouse_sim.sql.statements.insert.insert import InsertStatement
from clickhouse_sim.sql.statements.parse import Parsed, Statement
from clickhouse_sim.sql.text.references import table_references
from coordinator.core.tree import Tree
from replica.api.commands import (
    AlterSettings,
    AlterTable,
    CreateRefreshableView,
    CreateView,
    DatabaseCommand,
    Definition,
    DropTable,
    ModifyQuery,
    Mutate,
    RenameTable,
)
from replica.api.commands.entities import EntityCommand
from replica.definition.metadata.shadow_table import SUSPICIOUS_TYPES
from replica.storage.runtime.environment import Startup

_Durable = (
    AlterSettings
    | AlterTable
    | DatabaseCommand
    | Definition
    | DropTable
    | EntityCommand
    | ModifyQuery
    | Mutate
    | RenameTable
)


@dataclass(frozen=True, slots=True)
class StoredState:
    """The disks and znodes of a stopped cluster. `tables` are the ZooKeeper paths of its empty replicated tables."""

    disks: Mapping[str, DiskImage]
    znodes: Tree
    zxid: int
    tables: Set[str]


@dataclass(frozen=True, slots=True)
class StoredSchema:
    """`state` has the effects of the statements at `positions`. With `is_whole`, no others need to run."""

    state: StoredState | None = None
    positions: Set[int] = frozenset()
    is_whole: bool = False


def schema_profile(profile: Profile) -> Profile:
    """Return the profile for a schema, which production may have built over years and under other settings.

    As settings, the permissions also reach the tasks of ON CLUSTER.
    """
    permissions = dict.fromkeys((*SUSPICIOUS_TYPES, SYNCHRONOUS_DROP, "allow_materialized_view_with_bad_select"), "1")
    return replace(profile, settings={**profile.settings, **permissions}, is_stored=True)


def storable(script: Sequence[Parsed], *, refreshes: bool = True, inserts: bool = False) -> Sequence[Parsed]:
    """Return the leading statements that only change the catalog, or the session as SET and USE do.

    A refreshable view is such a statement only without `refreshes`. With `inserts`, those are included.
    """
    sources: set[tuple[str, str]] = set()
    for position, statement in enumerate(script):
        others = (step for step in statement.steps if not (inserts and isinstance(step, InsertStatement)))
        if not all(_is_storable(step, refreshes) and not _unlinks_view(step, sources) for step in others):
            return script[:position]
        sources.update(*map(_view_sources, statement.steps))
    return script


def changes_context(statement: Parsed) -> bool:
    return any(isinstance(step, ContextChange) for step in statement.steps)


def _is_storable(step: Statement, refreshes: bool) -> bool:
    if isinstance(step, DerivedCreate):
        is_lasting = step.context.table_of(step.tree)[0] != TEMPORARY_DATABASE
        return is_lasting and not (step.fill_select or (refreshes and "refresh_strategy" in step.tree))
    is_durable = isinstance(step, _Durable) and not (refreshes and isinstance(step, CreateRefreshableView))
    return isinstance(step, ContextChange) or (is_durable and not is_temporary(step))


def _view_sources(step: Statement) -> Sequence[tuple[str, str]]:
    if isinstance(step, DerivedCreate) and step.tree.get("is_materialized_view"):
        return [(name.database, name.table) for name in table_references(step.tree["select"], step.context.database)]
    return [(step.source_database, step.source_table)] if isinstance(step, CreateView | ModifyQuery) else []


def _unlinks_view(step: Statement | None, sources: Set[tuple[str, str]]) -> bool:
    """A view whose source is renamed is not fed until the next restart, and a stored schema starts with one."""
    if not isinstance(step, RenameTable):
        return False
    return ((step.database, step.table) in sources and not step.exchange) or _unlinks_view(step.then, sources)


class StartupOnUse(Startup):
    """Starts all replicas of a stored table when a request first needs one, so that unused tables cost little.

    `wait_until_started` waits on every running server for the tables that are no longer deferred.
    """

    def __init__(self, paths: Set[str], wait_until_started: Callable[[], Awaitable[None]]) -> None:
        self._released = {path: asyncio.Event() for path in paths}
        self._unstarted = set(paths)
        self._wait_until_started = wait_until_started

    @property
    def is_over(self) -> bool:
        return not self._unstarted

    def defers(self, zookeeper_path: str) -> bool:
        return zookeeper_path in self._unstarted and not self._released[zookeeper_path].is_set()

    async def wait_until_needed(self, zookeeper_path: str) -> None:
        if self.defers(zookeeper_path):
            await self._released[zookeeper_path].wait()

    async def need(self, zookeeper_paths: Collection[str] | None) -> None:
        if paths := self._unstarted.intersection(self._unstarted if zookeeper_paths is None else zookeeper_paths):
            for path in paths:
                self._released[path].set()
            await self._wait_until_started()
            self._unstarted -= paths

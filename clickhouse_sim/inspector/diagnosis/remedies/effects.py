"""What each step does to the parts in an inventory: nothing, or it deactivates, activates or destroys some.

The effect is read from the step as it is printed, so a planner cannot misdeclare it. A step that is not listed here
has an unknown effect. ClickHouse: StorageReplicatedMergeTree.cpp (`checkPartsImpl`, `cloneReplica`,
`restoreMetadataInZooKeeper`, `attachPartition`).
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import replace
from enum import Enum, auto
from itertools import count
from typing import Any

from clickhouse_sim.inspector.diagnosis.facts.inventory import Holding, Inventory, Place
from clickhouse_sim.inspector.diagnosis.facts.parts import Part, Rows, newest, overlapping
from clickhouse_sim.inspector.diagnosis.remedies.steps import MOVED_DIRECTORY, Action, Step
from clickhouse_sim.inspector.model.ddl import Database
from clickhouse_sim.inspector.sources.discovery import sql_name
from clickhouse_sim.inspector.sources.targets import NAME, STRING
from replica.protocol.quoting import backquote_if_needed, unescape

_TABLE = rf"({NAME}\.{NAME})"
_TEXT = r"'((?:[^'\\]|\\.)*)'"
_FORCING = "MODIFY SETTING replicated_max_ratio_of_wrong_parts"  # acts as force_restore_data does
_INERT_SQL = re.compile(
    r"SELECT .*|KILL MUTATION .*|CREATE DATABASE .*|SYSTEM (START|STOP|SYNC|FLUSH|DROP DATABASE REPLICA) .*"
    rf"|ALTER TABLE {_TABLE} (?!{_FORCING})((MODIFY|RESET) SETTING|(ADD|MODIFY) COLUMN|FORGET PARTITION) .*"
    rf"|ALTER TABLE {_TABLE} UPDATE (?P<column>{NAME}) = (?P=column) WHERE 1"
    r"|CREATE MATERIALIZED VIEW (?!.* POPULATE ).*|CREATE TABLE .* ENGINE = Distributed\(.*",
    re.DOTALL,
)
_INERT_REPAIRS = (
    *("disk-full", "permission-denied", "source-unreachable", "zookeeper-unreachable", "reported-cause"),
    *("macro-mismatch", "table-definition", "old-release", "ddl-task-running", "send-queue-failing"),
)
_ON_THEIR_WAY = ("attaching_", "restoring_")
# Below a table's path: entries, locks, quorums, counters, and registrations that make a replica fetch.
_INERT_ZNODES = re.compile(
    r".*/(log/log-\d+|block_numbers/[^/]+/block-\d+|quorum/(status|parallel/[^/]+)|lost_part_count"
    r"|replicas/[^/]+/(queue/queue-\d+|metadata_version))"
)


class Harm(Enum):
    """What steps can do to the rows of a part."""

    DESTROYED = auto()  # no copy is proven at that step
    LEFT_OUT = auto()  # not proven to be in the table at the end
    HIDDEN = auto()  # detached on request, which no later check reports
    DOUBLED = auto()
    MATCHED = auto()  # taken for copies of equal rows


class UnknownEffect(Exception):
    """The message completes "Step 3 …"."""


def is_inert(step: Step) -> bool:
    match step.action:
        case Action.SQL:
            return bool(_INERT_SQL.fullmatch(step.value)) and ";" not in re.sub(STRING, "", step.value)
        case Action.REPAIR:
            return step.target in _INERT_REPAIRS
        case Action.SET_ZNODE | Action.DELETE_ZNODE:
            is_registration = step.action is Action.SET_ZNODE and re.search("/replicas/[^/]+/parts/", step.target)
            return bool(is_registration or _INERT_ZNODES.fullmatch(step.target))
    return step.action in (Action.STOP, Action.WAIT)


class Run:
    """Applies steps to a copy of the inventory. `path` is the table whose replicas the steps name first.

    `harms` has the parts at risk by harm and table, and `moved` the tables whose rows the steps change. A step that
    fails because it is a repetition does nothing. If it may fail for another reason, its effect is unknown.
    """

    def __init__(self, inventory: Inventory, databases: Sequence[Database], path: str) -> None:
        self._inventory, self._databases, self._path = inventory, list(databases), path
        self.holdings = dict(inventory.holdings)
        self.harms: dict[tuple[Harm, str], dict[Part, None]] = defaultdict(dict)
        self.moved: dict[Place, None] = {}
        self._changed: dict[Place, None] = {}
        self._siblings: dict[Part, Rows] = {}
        self._doubled: dict[Hashable, list[Part]] = defaultdict(list)  # harmless in a side table
        self._changed_by_start = dict.fromkeys(inventory.changed_by_start)
        self._stopped: set[str] = set()
        self._attached: set[Part] = set()
        self._renumbered: set[Place] = set()  # these get parts whose new names are unknown
        # Similar steps in a row only add parts, or only remove some, so they are judged together.
        self._batch: tuple[Action, str] | None = None
        self._activated: dict[Place, list[Part]] = defaultdict(list)
        self._destroyed: dict[tuple[Place, Hashable], list[Part]] = defaultdict(list)
        self._joined: dict[Hashable, set[Place]] = defaultdict(set)  # further places of each group

    def apply(self, step: Step) -> None:
        """Raises UnknownEffect."""
        if (batch := (step.action, step.value.partition("'")[0])) != self._batch:
            self._judge()
            self._batch = batch
        match step.action, step.target:
            case Action.STOP, _:
                self._stopped |= self._servers(step.replica)
            case Action.REPAIR, "macro-mismatch":  # the server no longer compares its parts with these znodes
                for holding in self._starting(step.replica):
                    self.holdings[holding.place] = replace(holding, unregistered=frozenset(), is_lost=False)
            case _ if is_inert(step):
                pass
            case Action.SQL, _:
                self._statement(step)
            case Action.START, _:
                self._stopped -= self._servers(step.replica)
                for holding in self._starting(step.replica):
                    self._attach_table(*holding.place)
                    del self._changed_by_start[holding.place]
            case Action.SET_ZNODE, _:
                self._set_znode(step.target, step.value)
            case Action.DELETE_ZNODE, _:
                self._delete_znode(step.target)
            case Action.REMOVE_PART, _:
                server = self._server(step.replica)
                own = (holding.place[1] for holding in self.group(self._path) if holding.place[0] == server)
                self._remove(self._known((server, step.value or next(own, ""))), step.target)
            case Action.REPAIR, "detached-prefix" | "detached-copy" if found := MOVED_DIRECTORY.search(step.value):
                self._move_directory(self._server(step.replica), **found.groupdict())
            case Action.REPAIR, "other-keeper":
                self._change_keeper(self._server(step.replica))
            case _:
                raise UnknownEffect("has an effect that is not known")

    def finish(self) -> None:
        """Let the lost replicas clone, and record the rows that are no longer proven to be in their table."""
        self._judge()
        for holding in [holding for group in list(self._joined) for holding in self.group(group)]:
            if holding.is_lost and (holding.is_attached or holding.place in self._changed):
                self._load(holding)
        for place in filter(self._inventory.holdings.__contains__, list(self._changed)):
            before, now = self._inventory.holdings[place], self.holdings.get(place)
            # The rows may stay with the replicas that the server has left, as when it has created the table again.
            kept = [holding for holding in self.group(before.group) if holding.place not in self._changed]
            serving = self._serving([*self.group(now.group), *kept] if now else kept)
            rows = Rows(part for holding in serving for part in (*holding.active, *holding.planned))
            lacking = (part for part in before.active if part.rows != 0 and not rows.has(part))
            self._record(Harm.LEFT_OUT, place, (part for part in lacking if part not in before.dropping))
            self._record(Harm.DOUBLED, place, self._doubled[now.group] if now else ())

    def table_parts(self, place: Place) -> list[Part]:
        """Return the active parts of all replicas of the table that now has this name."""
        serving = self._serving(self.group(self.holdings[place].group))
        return [part for holding in serving for part in holding.active]

    def is_count_exact(self, place: Place) -> bool:
        """Whether every replica is proven to end with just the rows of `table_parts`."""
        serving = self._serving(self.group(self.holdings[place].group))
        if (Harm.MATCHED, place[1]) in self.harms or place not in self._inventory.keeping_rows:
            return False
        if any(each.replica and not each.is_member for each in serving):
            return False
        # The parts that the steps have attached were compared with the others then.
        own = [(each, part) for each in serving for part in each.active if part not in self._attached]
        is_changing = any(part in each.unregistered or part in each.dropping for each, part in own)
        return not is_changing and all(part.numbering == each.group for each, part in own)

    def _serving(self, holdings: list[Holding]) -> list[Holding]:
        """A replica that was dropped while it was down is not expected back, unless all have left the znodes."""
        has_members = any(each.is_member for each in holdings)
        return [
            each
            for each in holdings
            if each.is_member
            or (each.is_attached and each.place[0] not in self._stopped)
            or (each.replica and not has_members)
        ]

    # --- finding what a step names -------------------------------------------------------------------------------

    def _servers(self, name: str) -> set[str]:
        replicas = (replica for database in self._databases for replica in database.all_replicas)
        servers = self._inventory.servers.get(name) or {
            replica.member.name for replica in replicas if replica.member and name in replica.names
        }
        return servers & {holding.place[0] for holding in self.group(self._path)} or servers

    def _server(self, name: str) -> str:
        if len(servers := self._servers(name)) > 1:
            raise UnknownEffect(f"names {name}, which can be one of several servers")
        return next(iter(servers), name)

    def _starting(self, name: str) -> list[Holding]:
        """Return the tables that a start of the server may change."""
        servers = self._servers(name)
        places = (place for place in self._changed_by_start if place[0] in servers)
        return [self.holdings[place] for place in places if place in self.holdings]

    def _known(self, place: Place) -> Holding:
        if place not in self.holdings or not self.holdings[place].is_listed:
            raise UnknownEffect(f"acts on {place[1] or 'a table'} on a server whose parts were not read")
        return self.holdings[place]

    def _require_names(self, holding: Holding) -> None:
        if holding.place in self._renumbered:
            raise UnknownEffect("depends on the names of parts that an earlier step has renamed")

    def _directories(self, holding: Holding) -> dict[str, Part]:
        if holding.detached is None:
            raise UnknownEffect(f"depends on detached/ of {holding.place[1]}, which was not read")
        return dict(holding.detached)

    def group(self, group: Hashable) -> list[Holding]:
        places = self._joined[group].union(self._inventory.groups.get(group, ()))
        holdings = (self.holdings.get(place) for place in sorted(places))
        return [holding for holding in holdings if holding and holding.group == group]

    def _replicas(self, holding: Holding) -> list[Holding]:
        """Return the holdings on which a statement for this one acts."""
        return [other for other in self.group(holding.group) if other.is_member] if holding.is_member else [holding]

    def _in_database(self, server: str, database: str) -> list[Place]:
        return [place for place in self.holdings if place[0] == server and place[1].startswith(f"{database}.")]

    # --- the effects ---------------------------------------------------------------------------------------------

    def _update(self, holding: Holding, **changes: Any) -> Holding:
        holding = replace(holding, **changes)
        self.holdings[holding.place] = holding
        self._joined[holding.group].add(holding.place)
        self._changed[holding.place] = self._changed_by_start[holding.place] = None
        return holding

    def _record(self, harm: Harm, place: Place, parts: Iterable[Part]) -> None:
        for part in parts:
            self.harms[harm, place[1]][part] = None
            if harm is not Harm.DESTROYED:  # dropping a directory changes no count
                self.moved[place] = None

    def _deactivate(self, holding: Holding, parts: Sequence[Part], prefix: str = "") -> Holding:
        if not parts:
            return holding
        detached, leaving = dict(holding.detached or {}), set(parts)
        for part in parts:
            names = (f"{prefix}{part.directory}{f'_try{number}' if number else ''}" for number in count())
            detached[next(name for name in names if name not in detached)] = part
        self._siblings |= dict.fromkeys(parts, Rows(holding.active))
        self.moved[holding.place] = None
        active = tuple(part for part in holding.active if part not in leaving)
        return self._update(holding, active=active, detached=None if holding.detached is None else detached)

    def _activate(self, holding: Holding, parts: Sequence[Part]) -> None:
        self._activated[holding.place] += parts
        self._attached.update(parts)
        self._renumbered.update(replica.place for replica in self._replicas(holding))
        self.moved[holding.place] = None
        self._update(holding, active=(*holding.active, *parts))

    def _destroy(self, holding: Holding, parts: Iterable[Part]) -> None:
        self._destroyed[holding.place, holding.group] += (part for part in parts if part.rows != 0)

    def _judge(self) -> None:
        """Record the harms of the steps since the last call."""
        for place, activated in self._activated.items():
            table, by_siblings = [], defaultdict(list)
            for replica in self._replicas(self.holdings[place]):  # an interrupted restore or ATTACH may go on
                arriving = (part for name, part in (replica.detached or {}).items() if name.startswith(_ON_THEIR_WAY))
                table += [*replica.active, *arriving]
            for part in activated:
                by_siblings[self._siblings.get(part)].append(part)
            for siblings, parts in by_siblings.items():
                self._doubled[self.holdings[place].group] += overlapping(parts, siblings or Rows(), table)
        for (place, group), parts in self._destroyed.items():
            for groups in ([group], list(self._joined)):  # the steps may have copied parts to another table
                listed = (each for own in groups if parts for each in self.group(own) if each.is_listed)
                rest = Rows(part for each in listed for part in (*each.active, *(each.detached or {}).values()))
                parts = [part for part in parts if not rest.has(part)]
            self._record(Harm.DESTROYED, place, parts)
        self._activated.clear()
        self._destroyed.clear()

    def _load(self, holding: Holding) -> None:
        """Start a table. It detaches the parts that its znodes lack or, if it is lost, that its source lacks."""
        if holding.is_writable != holding.can_be_writable:
            holding = self._update(holding, is_writable=holding.can_be_writable)
        if holding.is_forced:
            self._known(holding.place)
        if ignored := [part for part in holding.active if part in holding.unregistered]:
            holding = self._update(self._deactivate(holding, ignored, "ignored_"), unregistered=frozenset())
        if not holding.is_lost:
            return
        for source in self._replicas(holding):
            if not source.is_lost:
                unknown = [p for p in holding.active if p not in self._attached and not _expects(source, p)]
                holding = self._update(self._deactivate(holding, unknown, "clone_"), planned=())

    def _unregister(self, group: Hashable, replica: str | None = None) -> None:
        for holding in self.group(group):
            if holding.is_member and replica in (None, holding.replica):
                self._update(holding, is_member=False, is_lost=False, unregistered=frozenset(), planned=())

    def _set_znode(self, path: str, value: str) -> None:
        root, _, below = path.rpartition("/replicas/")
        replica, _, name = below.partition("/")
        holding = next((holding for holding in self.group(root) if holding.replica == replica), None)
        members = [
            found for database in self._databases if database.path == root for found in database.named(replica)
        ]
        if holding and name == "is_lost":
            self._update(holding, is_lost=value != "0")
            # The lost replicas may now have a source, also those whose servers were not read.
            self._changed |= {other.place: None for other in self._replicas(holding) if other.is_lost}
        elif holding and name == "flags/force_restore_data":
            self._load(self._update(holding, is_forced=True))  # the table may be retrying its start
        elif name == "digest" and members and (server := members[0].server):
            # Recovery replaces the non-replicated tables whose definitions differ, and which those are is unknown.
            for place in self._in_database(server.report.name, backquote_if_needed(server.database)):
                if not self.holdings[place].replica:
                    self._update(self.holdings[place], active=())
        else:
            raise UnknownEffect("writes a znode whose effect is not known")

    def _delete_znode(self, path: str) -> None:
        root, _, replica = path.rpartition("/replicas/")
        if path in self._inventory.tables:
            self._unregister(path)
        elif root in self._inventory.tables and "/" not in replica:
            self._unregister(root, replica)
        elif path in self._inventory.snapshot.ddl_logs:
            self._databases = [replace(db, stored_tables=None) if db.path == path else db for db in self._databases]
        else:
            raise UnknownEffect("deletes a znode whose effect is not known")

    def _change_keeper(self, server: str) -> None:
        for holding in [holding for place, holding in self.holdings.items() if place[0] == server]:
            if isinstance(holding.group, tuple) and holding.replica:
                self._update(holding, group=self._inventory.path(holding.group[1]))

    def _remove(self, holding: Holding, directory: str) -> None:
        """The sources of a part become active in its place, if they are still there."""
        self._require_names(holding)
        removed = [part for part in holding.active if part.directory == directory]
        if not removed:
            kept = (_without_source(part, directory) if part.sources else part for part in holding.active)
            self._update(holding, active=tuple(kept))
            return
        sources = [source for part in removed for source in part.sources]
        active = (*(part for part in holding.active if part not in removed), *sources)
        unregistered = holding.unregistered.union(sources if holding.is_member else ())
        self.moved[holding.place] = None
        self._update(holding, active=active, unregistered=unregistered)
        self._destroy(holding, removed)

    def _move_directory(self, server: str, *, old: str, new: str, table: str, source: str | None) -> None:
        if not new.startswith("detached/"):
            return  # the part returns to the znodes that have it registered
        holding, new = self._known((server, table)), new.removeprefix("detached/")
        directories = self._directories(holding)
        part = self._directories(self._known((server, source or table))).get(old)
        if part and new not in directories:
            if source is None:
                directories.pop(old, None)
            self._update(holding, detached=directories | {new: part})

    def _statement(self, step: Step) -> None:
        server = self._server(step.replica)
        if server in self._stopped:
            raise UnknownEffect(f"runs on {step.replica}, which is stopped")
        for pattern, effect in _STATEMENTS.items():
            if found := re.fullmatch(pattern, step.value, re.DOTALL):
                return effect(self, server, *found.groups())
        raise UnknownEffect("is a statement whose effect is not known")

    def _restart(self, server: str, table: str) -> None:
        if (holding := self.holdings.get((server, table))) and holding.is_attached:
            self._load(holding)

    def _force(self, server: str, table: str) -> None:
        self._update(self._known((server, table)), is_forced=True)

    def _attach_table(self, server: str, table: str) -> None:
        if holding := self.holdings.get((server, table)):
            self._load(holding if holding.is_attached else self._update(holding, is_attached=True))

    def _detach_table(self, server: str, table: str) -> None:
        if holding := self.holdings.get((server, table)):
            self._update(holding, is_attached=False, is_writable=False)

    def _drop_table(self, server: str, table: str) -> None:
        if (server, table) in self.holdings or (server, table) not in self._changed:
            holding = self._known((server, table))
            parts = [*holding.active, *(holding.detached or {}).values()]
            del self.holdings[self._update(holding).place]
            self._destroy(holding, parts)

    def _drop_database(self, server: str, database: str) -> None:
        """The inventory lacks send queues, detached tables and engines other than MergeTree."""
        replicas = (replica.server for known in self._databases for replica in known.all_replicas if replica.server)
        own = [
            each for each in replicas if (each.report.name, backquote_if_needed(each.database)) == (server, database)
        ]
        names = (sql_name((each.database, name)) for each in own for name in each.only_copies(()))
        if not (own and own[0].is_complete and all((server, name) in self._inventory.holdings for name in names)):
            raise UnknownEffect(f"drops {database}, which may have rows that are in no listed part")
        for place in self._in_database(server, database):
            self._drop_table(*place)

    def _restore_database(self, server: str, database: str) -> None:
        """The tables that the znodes of the database lack are moved out of it."""
        for known in (known for known in self._databases if backquote_if_needed(known.name) == database):
            for name in known.unknown_tables:
                if holding := self.holdings.get((server, sql_name((known.name, name)))):
                    self._update(holding, active=())

    def _create_table(self, server: str, table: str, path: str | None) -> None:
        place = server, table
        if place not in self.holdings or not self.holdings[place].is_attached:
            group = place if path is None else self._inventory.path(unescape(path))
            self._update(Holding(place, group, is_member=path is not None))

    def _drop_replica(self, server: str, replica: str, path: str | None, table: str | None, database: str) -> None:
        groups: list[Hashable] = [self._inventory.path(unescape(path or ""))]
        for place in [(server, table)] if table else self._in_database(server, database):
            if place not in self.holdings:
                raise UnknownEffect(f"acts on {table}, which was not read")
            groups.append(self.holdings[place].group)
        for group in groups:
            named = (each for each in self.group(group) if each.is_member and each.replica == unescape(replica))
            if any(each.is_writable and each.place[0] not in self._stopped for each in named):
                raise UnknownEffect("drops a replica that may be active")
            self._unregister(group, unescape(replica))

    def _restore_replica(self, server: str, table: str) -> None:
        """All parts move to detached/. Only the replica that creates the znodes attaches them again, by name."""
        holding = self._known((server, table))
        if not holding.is_member:
            if holding.is_writable or not holding.is_attached:
                raise UnknownEffect(f"restores {table}, which may be writable or detached")
            self._require_names(holding)
            self._renumbered.add(holding.place)
            is_first = not any(other.is_member for other in self.group(holding.group))
            names = [part.directory for part in holding.active]
            holding = self._deactivate(holding, holding.active)
            holding = self._update(holding, is_member=True, is_writable=True, queue=None)
            if is_first and names:
                self._attach(holding, names)

    def _attach(self, holding: Holding, names: Iterable[str]) -> None:
        directories = self._directories(holding)
        parts = [directories.pop(name) for name in names if name in directories]
        self._activate(self._update(holding, detached=directories), parts)

    def _alter(self, server: str, table: str, verb: str, noun: str, name: str) -> None:
        if (holding := self.holdings.get((server, table))) is None:
            raise UnknownEffect(f"acts on {table}, which was not read")

        def is_named(directory: str) -> bool:
            return directory == name if noun == "PART" else directory.startswith(f"{name}_")

        is_working = holding.is_writable and holding.can_be_writable
        if not (holding.is_attached if verb == "DROP DETACHED" else is_working):
            raise UnknownEffect(f"alters {table}, which may be read-only or detached")
        if verb == "ATTACH":
            self._attach(holding, [name] if noun == "PART" else filter(is_named, self._directories(holding)))
        elif verb == "DROP DETACHED":
            directories = self._directories(holding)
            parts = [directories.pop(directory) for directory in list(filter(is_named, directories))]
            self._destroy(self._update(holding, detached=directories), parts)
        else:
            if noun == "PART":
                self._require_names(holding)
            removed = {other: [p for p in other.active if is_named(p.directory)] for other in self._replicas(holding)}
            for other, parts in removed.items():
                after = self._update(self._deactivate(other, parts), planned=())
                if verb == "DROP":
                    self._update(after, detached=other.detached)
            parts = newest(part for own in removed.values() for part in own if part.rows != 0)
            self._record(Harm.DESTROYED if verb == "DROP" else Harm.HIDDEN, holding.place, parts)

    def _copy_partition(self, server: str, table: str, verb: str, partition: str, source: str) -> None:
        holding, origin = self._known((server, table)), self._known((server, source))
        parts = [part for part in origin.active if part.partition == partition]
        self._siblings |= dict.fromkeys(parts, Rows(parts))
        replaced: list[Part] = []
        if verb == "REPLACE":
            for other in self._replicas(holding):
                replaced += (part for part in other.active if part.partition == partition)
                self._update(other, active=tuple(part for part in other.active if part.partition != partition))
        self._activate(self.holdings[holding.place], parts)
        self._destroy(holding, replaced)

    def _insert_partition(self, server: str, table: str, source: str, partition: str) -> None:
        self._copy_partition(server, table, "ATTACH", partition, source)

    def _insert_missing(self, server: str, table: str, source: str, partition: str) -> None:
        holding = self._known((server, table))
        parts = [part for part in self._known((server, source)).active if part.partition == partition]
        self._record(Harm.MATCHED, (server, source), parts)
        self._update(holding, active=(*holding.active, *parts))

    def _rename(self, server: str, *names: str | None) -> None:
        for old, new in zip(names[::2], names[1::2], strict=True):
            if old and new and (server, old) in self.holdings and (server, new) not in self.holdings:
                holding = self._update(self.holdings[server, old])
                del self.holdings[holding.place]
                self._update(holding, place=(server, new))

    def _exchange(self, server: str, one: str, other: str) -> None:
        first, second = self._known((server, one)), self._known((server, other))
        self._update(first, place=second.place)
        self._update(second, place=first.place)
        self.moved[first.place] = self.moved[second.place] = None


def _expects(source: Holding, part: Part) -> bool:
    """Whether a replica that clones `source` keeps the part. Under a reused name, other rows may replace it."""
    name = part.name if part.numbering == source.group else None
    return bool(name and source.queue and source.queue.accounts_for(name))


def _without_source(part: Part, directory: str) -> Part:
    sources = tuple(source for source in part.sources if source.directory != directory)
    return part if len(sources) == len(part.sources) else replace(part, sources=sources)


_STATEMENTS: dict[str, Callable[..., None]] = {
    rf"SYSTEM RESTART REPLICA {_TABLE}": Run._restart,
    rf"ATTACH TABLE {_TABLE}": Run._attach_table,
    rf"ALTER TABLE {_TABLE} {_FORCING} = [0-9.]+": Run._force,
    rf"DETACH TABLE {_TABLE}(?: PERMANENTLY)?": Run._detach_table,
    rf"DROP TABLE {_TABLE}(?: SYNC)?": Run._drop_table,
    rf"DROP DATABASE ({NAME})(?: SYNC)?": Run._drop_database,
    rf"SYSTEM RESTORE DATABASE REPLICA ({NAME})": Run._restore_database,
    rf"CREATE TABLE IF NOT EXISTS {_TABLE} .*? ENGINE = (?:Replicated\w+\({_TEXT})?.*": Run._create_table,
    rf"SYSTEM DROP REPLICA {_TEXT} FROM (?:ZKPATH {_TEXT}|TABLE {_TABLE}|DATABASE ({NAME}))": Run._drop_replica,
    rf"SYSTEM RESTORE REPLICA {_TABLE}": Run._restore_replica,
    rf"ALTER TABLE {_TABLE} (ATTACH|DETACH|DROP|DROP DETACHED) (PART|PARTITION ID) {_TEXT}"
    "(?: SETTINGS allow_drop_detached = 1)?": Run._alter,
    rf"ALTER TABLE {_TABLE} (ATTACH|REPLACE) PARTITION ID {_TEXT} FROM {_TABLE}": Run._copy_partition,
    rf"INSERT INTO {_TABLE} SELECT \* FROM {_TABLE} WHERE _partition_id = {_TEXT} AND .*": Run._insert_missing,
    rf"INSERT INTO {_TABLE} SELECT \* FROM {_TABLE} WHERE _partition_id = {_TEXT} SETTINGS .*": Run._insert_partition,
    rf"RENAME TABLE {_TABLE} TO {_TABLE}(?:, {_TABLE} TO {_TABLE})?": Run._rename,
    rf"EXCHANGE TABLES {_TABLE} AND {_TABLE}": Run._exchange,
}

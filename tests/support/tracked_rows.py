"""A replicated table that tracks each row, to judge the safety rule. It shares no logic with the inspector.

A row is the number of its insert and a value. Only values reach the checksums, so separate inserts can look equal.
"""

import re
from collections import Counter
from copy import deepcopy
from dataclasses import dataclass, field
from datetime import UTC, datetime
from hashlib import md5
from itertools import combinations, count
from typing import NamedTuple

from clickhouse_sim.inspector.sources.snapshot import Snapshot
from clickhouse_sim.inspector.sources.system_tables import PART_HASH, server_report
from tests.support.inspected import NOW, OLD, Tree, get, header

PATH = "/tables/01/t"
PARTITIONS = ("1", "2")
_UNEXPECTED = "The local set of parts of table db.t doesn't look like the set of parts in ZooKeeper"


class Name(NamedTuple):
    partition: str
    first: int
    last: int
    level: int = 0
    mutation: int = 0

    def __str__(self):
        return "_".join(map(str, self if self.mutation else self[:4]))

    def __deepcopy__(self, memo):
        return self

    def overlaps(self, other):
        return self.partition == other.partition and self.first <= other.last and other.first <= self.last

    def covers(self, other):
        is_around = self.partition == other.partition and self.first <= other.first and other.last <= self.last
        return is_around and self.level >= other.level and self.mutation >= other.mutation


def _covered(name, names):
    return any(other.covers(name) for other in names)


def _checksum(rows):
    return md5(repr(sorted(value for _, value in rows)).encode()).hexdigest()


def _partitioned(server):
    return {(name.partition, row) for name, rows in server.active.items() for row in rows}


@dataclass
class Server:
    """`active` and `outdated` map names to rows, `detached` directories to rows, and `written` names to times."""

    active: dict = field(default_factory=dict)
    outdated: dict = field(default_factory=dict)
    detached: dict = field(default_factory=dict)
    written: dict = field(default_factory=dict)
    is_running: bool = True
    is_attached: bool = True
    is_read_only: bool = False

    @property
    def is_up(self):
        return self.is_running and self.is_attached

    @property
    def rows(self):
        return [row for rows in self.active.values() for row in rows]

    def detach(self, name, prefix="", parts=None):
        names = (f"{prefix}{name}{f'_try{number}' if number else ''}" for number in count())
        self.detached[next(each for each in names if each not in self.detached)] = (parts or self.active).pop(name)


@dataclass
class Member:
    """The znodes of a replica."""

    parts: set = field(default_factory=set)
    queue: list = field(default_factory=list)
    is_lost: bool = False


class Table:
    def __init__(self, replicas):
        self.servers = {name: Server() for name in replicas}
        self.members = {name: Member() for name in replicas}
        self.blocks = Counter()
        self.deleted = set()  # by a mutation or DETACH in the history
        self.inserts = 0
        self.time = NOW - OLD
        self.has_reused_numbers = False

    def works(self, replica):
        server = self.servers[replica]
        return replica in self.members and server.is_up and not server.is_read_only

    # --- replication ---------------------------------------------------------------------------------------------

    def _put(self, replica, name, rows):
        """A part replaces those that its name covers. It is refused if it overlaps any other."""
        server, member = self.servers[replica], self.members[replica]
        if any(name.overlaps(own) and (own == name or not name.covers(own)) for own in server.active):
            return False
        server.outdated |= {own: server.active.pop(own) for own in list(server.active) if name.covers(own)}
        server.outdated.pop(name, None)
        server.active[name] = rows
        self.time += 1
        server.written[name] = f"{datetime.fromtimestamp(self.time, UTC):%F %T}"
        member.parts = {own for own in member.parts if not name.covers(own)} | {name}
        return True

    def _commit(self, replica, name, rows):
        if is_put := self._put(replica, name, rows):
            for other in self.members.keys() - {replica}:
                self.members[other].queue.append(name)
        return is_put

    def _add(self, replica, partition, rows):
        self.blocks[partition] += 1
        return self._commit(replica, Name(partition, self.blocks[partition] - 1, self.blocks[partition] - 1), rows)

    def insert(self, replica, partition, values):
        self.inserts += 1
        if self.works(replica):
            self._add(replica, partition, tuple(((self.inserts, at), value) for at, value in enumerate(values)))

    def fetch(self, replica, is_chosen=lambda: True):
        member = self.members.get(replica)
        for name in list(member.queue) if self.works(replica) else ():
            for source in filter(self.works, self.members):
                offered = self.members[source].parts & self.servers[source].active.keys()
                for part in (part for part in offered if part.covers(name)):
                    if not _covered(name, member.parts) and is_chosen():
                        self._put(replica, part, self.servers[source].active[part])
            if _covered(name, member.parts):
                member.queue.remove(name)

    def settled(self, replica, partition):
        """Return the parts of a partition if the replica has all, and they agree with its znodes."""
        parts = sorted(name for name in self.servers[replica].active if name.partition == partition)
        member = self.members.get(replica)
        is_settled = self.works(replica) and all(name.partition != partition for name in member.queue)
        return parts if is_settled and {n for n in member.parts if n.partition == partition} == set(parts) else []

    def merge(self, replica, partition, start):
        parts, active = self.settled(replica, partition), self.servers[replica].active
        if len(parts) > 1:
            left, right = parts[start % (len(parts) - 1) :][:2]
            name = Name(partition, left.first, right.last, max(left.level, right.level) + 1, left.mutation)
            name = name._replace(mutation=max(left.mutation, right.mutation))
            self._commit(replica, name, active[left] + active[right])

    def delete(self, replica, partition):
        """Delete the last row of each part that has several."""
        if parts := self.settled(replica, partition):
            self.blocks[partition] += 1
        for name in parts:
            rows = self.servers[replica].active[name]
            kept = rows[:-1] or rows
            self.deleted |= set(rows) - set(kept)
            self._commit(replica, name._replace(mutation=self.blocks[partition] - 1), kept)

    def load(self, replica):
        """Start the table. It detaches what its znodes lack, and clones another replica if it is lost."""
        server, member = self.servers[replica], self.members.get(replica)
        server.is_read_only = member is None
        if member is None:
            return
        for name in [name for name in server.active if not _covered(name, member.parts)]:
            server.detach(name, "ignored_")
        for name in sorted(member.parts - server.active.keys()):
            if name in server.outdated and not any(map(name.overlaps, server.active)):
                server.active[name] = server.outdated.pop(name)
            else:
                member.parts.remove(name)
                member.queue.append(name)
        source = next((other for other in self.members.values() if not other.is_lost), None)
        if member.is_lost and source:
            member.queue, member.is_lost = [*sorted(source.parts), *source.queue], False
            for name in [name for name in server.active if not _covered(name, member.queue)]:
                server.detach(name, "clone_")
                member.parts.discard(name)
        server.is_read_only = member.is_lost

    def restore(self, replica):
        server = self.servers[replica]
        if replica in self.members or not server.is_read_only:
            return
        names, source = sorted(server.active), next(iter(self.members.values()), None)
        for name in names:
            server.detach(name)
        for name in list(server.outdated):
            server.detach(name, "ignored_", server.outdated)
        self.members[replica] = Member(queue=[*sorted(source.parts), *source.queue] if source else [])
        server.is_read_only = False
        if source is None:
            self.blocks, self.has_reused_numbers = Counter(), True
            for name in names:
                self.attach(replica, str(name))

    def attach(self, replica, directory):
        detached = self.servers[replica].detached
        is_part = directory in detached and directory[0].isdigit() and "_try" not in directory
        if is_part and self.works(replica) and self._add(replica, directory.partition("_")[0], detached[directory]):
            del detached[directory]

    def remove(self, replica, directory, *, keeps):
        """Execute DETACH PART or DROP PART on all replicas."""
        part = next((name for name in self.servers[replica].active if str(name) == directory), None)
        for other, member in self.members.items() if part and self.works(replica) else ():
            server = self.servers[other]
            for name in filter(part.covers, list(server.active)):
                server.detach(name) if keeps else server.active.pop(name)
            server.outdated = {name: rows for name, rows in server.outdated.items() if not part.covers(name)}
            member.parts = {name for name in member.parts if not part.covers(name)}
            member.queue = [name for name in member.queue if not part.covers(name)]

    def settle(self):
        for replica, member in self.members.items():
            if member.is_lost and self.servers[replica].is_up:
                self.load(replica)
        for replica in [*self.members] * 2:
            self.fetch(replica)

    # --- steps ---------------------------------------------------------------------------------------------------

    def execute(self, step):
        """A step that fails does nothing. One that the model does not know destroys everything."""
        server = self.servers.get(step.replica)
        if step.action == "sql":
            if server.is_running:
                self._statement(step.replica, step.value)
        elif step.target in ("pause-inserts", "resume-inserts"):
            pass  # no client writes here
        elif step.action == "stop":
            server.is_running = False
        elif step.action == "start":
            if not server.is_running:
                server.is_running = server.is_attached = True
                self.load(step.replica)
        elif step.action == "remove-part":
            self._remove_directory(server, step.target)
        elif step.action == "delete-znode" and step.target == PATH:
            self.members = {}
        elif found := re.fullmatch(rf"{PATH}/replicas/(\w+)/(is_lost|flags/force_restore_data)", step.target):
            if found[1] in self.members and found[2] == "is_lost":
                self.members[found[1]].is_lost = step.value == "1"
            elif found[1] in self.members and self.servers[found[1]].is_up and not self.works(found[1]):
                self.load(found[1])
        elif found := re.match(r"rename detached/(\S+) to detached/(\S+) ", step.value):
            if found[1] in server.detached and found[2] not in server.detached:
                server.detached[found[2]] = server.detached.pop(found[1])
        elif step.action != "wait" and not (step.action == "set-znode" and "/parts/" in step.target):  # only a fetch
            self._destroy_all()

    def _remove_directory(self, server, directory):
        server.outdated = {name: rows for name, rows in server.outdated.items() if str(name) != directory}
        for removed in [name for name in server.active if str(name) == directory]:
            del server.active[removed]
            for name in sorted(server.outdated, key=lambda name: (-name.level, -name.mutation)):
                if removed.covers(name) and not any(map(name.overlaps, server.active)):
                    server.active[name] = server.outdated.pop(name)

    def _statement(self, replica, text):
        server, name = self.servers[replica], text.partition("'")[2].partition("'")[0]
        if re.search("^SELECT |^SYSTEM (SYNC|STOP|START) | (MODIFY|RESET) SETTING |chsim_backup", text):
            pass
        elif text.startswith("SYSTEM DROP REPLICA"):
            if not self.works(name):
                self.members.pop(name, None)
        elif text == "ATTACH TABLE db.t":
            if not server.is_attached:
                server.is_attached = True
                self.load(replica)
        elif not server.is_attached:
            pass
        elif text.startswith("DETACH TABLE db.t"):
            server.is_attached = False
        elif text == "SYSTEM RESTART REPLICA db.t":
            self.load(replica)
        elif text == "SYSTEM RESTORE REPLICA db.t":
            self.restore(replica)
        elif " ATTACH PART " in text:
            self.attach(replica, name)
        elif " DROP DETACHED PART " in text:
            server.detached.pop(name, None)
        elif " DETACH PART " in text or " DROP PART " in text:
            self.remove(replica, name, keeps=" DETACH " in text)
        else:
            self._destroy_all()

    def _destroy_all(self):
        self.servers = {name: Server() for name in self.servers}

    # --- what is true, and what the inspector sees ---------------------------------------------------------------

    def stored(self):
        return {row for own in self.servers.values() for rows in (own.rows, *own.detached.values()) for row in rows}

    def active(self, retired=()):
        """Of the replicas in `retired`, one that is down is not expected back."""
        serving = (server for name, server in self.servers.items() if server.is_up or name not in retired)
        return {row for server in serving for row in server.rows}

    def has_twins(self):
        """Whether two replicas each have an insert that the other lacks, with equal rows, under reassigned names.

        This is the rule's documented limit: no checksum tells those from copies.
        """
        if not self.has_reused_numbers:
            return False
        for one, other in combinations(self.servers.values(), 2):
            only = (_partitioned(a) - _partitioned(b) for a, b in ((one, other), (other, one)))
            if set.intersection(*({(partition, value) for partition, (_, value) in rows} for rows in only)):
                return True
        return False

    def doubled(self):
        return {row for server in self.servers.values() for row, copies in Counter(server.rows).items() if copies > 1}

    def copy(self):
        twin = Table(())
        twin.__dict__ |= self.__dict__ | {"blocks": self.blocks.copy()}
        twin.members = {name: Member(set(m.parts), list(m.queue), m.is_lost) for name, m in self.members.items()}
        twin.servers = {
            name: Server(*(dict(value) if isinstance(value, dict) else value for value in vars(server).values()))
            for name, server in self.servers.items()
        }
        return twin

    def snapshot(self):
        snapshot = self._znodes().snapshot() if self.members else Snapshot(NOW, {}, [])
        snapshot.servers = [server_report(name, self._system_tables(name)) for name in self.servers]
        snapshot.changed = []
        return snapshot

    def _znodes(self):
        tree = Tree(PATH, replicas=list(self.members))
        for partition, blocks in self.blocks.items():
            tree.put(f"block_numbers/{partition}", cversion=2 * blocks)
        for replica, member in self.members.items():
            del tree.nodes[f"{PATH}/replicas/{replica}/parts/all_0_0_0"]
            tree.put(f"replicas/{replica}/is_lost", str(int(member.is_lost)))
            for name in member.parts:
                tree.put(f"replicas/{replica}/parts/{name}", header(md5(str(name).encode()).digest()))
            for name in member.queue:
                tree.queue(replica, get(name))
            if not self.works(replica):
                tree.stop(replica)
        return tree

    def _system_tables(self, replica):
        server, own = self.servers[replica], {"database": "db", "table": "t"}
        status = own | {"zookeeper_path": PATH, "replica_name": replica, "is_readonly": server.is_read_only}
        if server.is_read_only and replica in self.members:
            status["load_error"] = _UNEXPECTED
        engine = f"ReplicatedMergeTree('{PATH}', '{replica}')"
        definition = f"CREATE TABLE db.t (`k` UInt64) ENGINE = {engine} ORDER BY k"
        return {
            "replicas": [status],
            "replication_queue": [],
            "detached_tables": [],
            "macros": [{"macro": "replica", "substitution": replica}],
            "tables": [own | {"name": "t", "engine": "ReplicatedMergeTree", "create_table_query": definition}],
            "detached_parts": [own | {"name": name} for name in server.detached],
            "parts": [
                own
                | {"name": str(name), "active": name in server.active, "rows": len(rows), PART_HASH: _checksum(rows)}
                | {"modification_time": server.written[name]}
                for name, rows in (server.outdated | server.active).items()
            ],
        }


def history(rng):
    """Return a table after some work and up to three incidents."""
    table = Table(["r1", "r2", "r3"][: rng.choice((2, 3))])
    replicas, repeats = list(table.servers), rng.random() < 0.3

    def work(events):
        for _ in range(events):
            replica, partition, draw = rng.choice(replicas), rng.choice(PARTITIONS), rng.random()
            if draw < 0.4:
                is_equal = repeats and rng.random() < 0.5
                table.insert(replica, partition, [0, 0] if is_equal else [table.inserts + 1] * rng.choice((2, 2, 3)))
            elif draw < 0.72:
                table.fetch(replica, lambda: rng.random() < 0.85)
            elif draw < 0.87:
                table.merge(replica, partition, rng.randrange(9))
            elif draw < 0.91:
                table.delete(replica, partition)
            elif draw < 0.97:
                table.servers[replica].outdated.clear()
            elif parts := table.settled(replica, partition):
                table.remove(replica, str(rng.choice(parts)), keeps=True)

    def lose_znodes():
        for replica in rng.sample(replicas, rng.choice((1, len(replicas), len(replicas), len(replicas)))):
            table.members.pop(replica, None)
            table.load(replica)
        if rng.random() < 0.5:
            for replica in rng.sample(replicas, rng.randint(1, len(replicas))):
                table.restore(replica)
            work(rng.randrange(6))

    def roll_back():
        backup = deepcopy((table.members, table.blocks))
        work(rng.randrange(2, 10))
        table.members, table.blocks = backup
        table.has_reused_numbers = True
        for replica, server in table.servers.items():
            if replica not in table.members or rng.random() < 0.2:
                table.load(replica)
            elif server.active.keys() - table.members[replica].parts and rng.random() < 0.5:
                server.is_read_only = True
        work(rng.choice((0, 0, 6)))

    work(rng.randrange(4, 20))
    for _ in range(rng.choice((0, 1, 1, 1, 2, 2, 3))):
        rng.choice((lose_znodes, lose_znodes, roll_back))()
    return history(rng) if table.has_twins() else table

"""Znodes outside of tables, and diagnoses that go through discovery and capture."""

import asyncio

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources.capture import Detail, capture
from clickhouse_sim.inspector.sources.readers import SnapshotReader
from replica.protocol.quoting import escape
from tests.support.inspected import NOW, OLD, Tree


class Log(Tree):
    """Any directory. Its DDL tasks are below `prefix`."""

    def __init__(self, path, prefix="", age=OLD):
        self.path, self.age, self.nodes, self.servers = path, age, {}, {}
        self._prefix, self._tasks = prefix, 0
        self.put("")

    def aged(self, age):
        self.age = age
        return self

    def task(self, query, finished=None, active=(), hosts=("a:9000", "b:9000"), extra=(), zxids=(0, 0)):
        """`finished` has each host's status. `zxids` are those of the task and of its statuses."""
        path, self._tasks = f"{self._prefix}query-{self._tasks:010}", self._tasks + 1
        listed = f"hosts: {list(hosts)}\n".replace(", ", ",") if hosts else ""
        self.put(path, f"version: 5\nquery: {escape(query)}\n{listed}initiator: a:9000\n", czxid=zxids[0])
        for name in ("active", "finished", *extra, *(f"active/{host}" for host in active)):
            self.put(f"{path}/{name}")
        for host, status in (finished or {}).items():
            self.put(f"{path}/finished/{host}", status, czxid=zxids[1])
        return self


def live(tree, *others, scope=""):
    """Read the trees as a running cluster is read."""
    stored = tree.snapshot(*others)
    for node in stored.nodes.values():
        if node.children and node.data is None:
            node.data, node.gap, node.stat = b"", "", node.stat._replace(num_children=len(node.children))
    snapshot = asyncio.run(capture(SnapshotReader(stored), scope, Detail.DIAGNOSIS))
    snapshot.time, snapshot.servers = NOW, stored.servers
    return snapshot


def diagnose(*trees, scope=""):
    return Diagnosis(live(*trees, scope=scope))


def kinds(*trees):
    return [f"{each.severity} {each.kind} {each.replica}".strip() for each in diagnose(*trees).findings()]

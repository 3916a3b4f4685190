"""ON CLUSTER leaves the same znodes and returns the same statuses as two shards of ClickHouse 18.16."""

import re

import pytest

from clickhouse_sim.inspector.sources.session import with_session
from clickhouse_sim.inspector.znodes import subtree
from replica.cluster.ddl_queue.entry import QUEUE, DdlEntry, ExecutionStatus
from replica.protocol.topology import Topology
from tests.conformance.clickhouse_18.shards import real_shards
from tests.support.cluster import play
from tests.support.sql_session import SqlSession

pytestmark = pytest.mark.real

TOPOLOGY = Topology.uniform(2, 2)
ENGINE = "ReplicatedMergeTree('/tables/{shard}/t', '{replica}') ORDER BY k"
SCRIPT = (
    "CREATE DATABASE d ON CLUSTER default",
    f"CREATE TABLE d.t ON CLUSTER default (k UInt8, s String DEFAULT 'a\\nb') ENGINE = {ENGINE}",
    "CREATE TABLE d.m ON CLUSTER default (k UInt8) ENGINE = MergeTree ORDER BY k",
    "ALTER TABLE d.t ON CLUSTER default ADD COLUMN v UInt8",
    "RENAME TABLE d.m TO d.n ON CLUSTER default",
    "DROP TABLE d.missing ON CLUSTER default",
    "DROP TABLE d.t ON CLUSTER default",
)


def statuses(text):
    """Return the codes, and the numbers of remaining hosts. The order of the hosts varies."""
    rows = [line.split("\t") for line in text.splitlines()]
    return [(row[2], row[4]) for row in rows]


def outline(znodes, names):
    """Return each znode's meaning. 18.16 does not count tries, and which replica executes a statement varies."""
    found = {}
    for each in znodes:
        path = re.sub(r"[\w%.]+:[0-9]+", lambda host: names(host[0]), each.path.removeprefix(QUEUE))
        path = re.sub(r"r[0-9],r[0-9]", lambda shard: ",".join(sorted(shard[0].split(","))), path)
        if re.fullmatch(r"/query-[0-9]+", path):
            entry = DdlEntry.from_bytes(each.data)
            found[path] = (entry.query.split()[:2], [*map(names, entry.hosts)])
        elif not path.endswith("/tries_to_execute"):
            found[path] = ExecutionStatus.from_bytes(each.data).code if "/finished/" in path else None
    return found


def test_znodes_and_statuses(tmp_path):
    async def model(cluster):
        await cluster.start_shards(TOPOLOGY)
        sql = SqlSession(cluster.server("r1"))
        await sql("SET distributed_ddl_output_mode = 'never_throw'")
        responses = {each: await sql(each) for each in SCRIPT}
        results = [statuses(text) for each, text in responses.items() if "missing" not in each]
        return results, outline(await subtree(await cluster.observer(), QUEUE, 4), lambda host: host[:2])

    with real_shards(tmp_path, TOPOLOGY) as real:
        names = {str(port): name for name, port in real.ports.items()}
        results = []
        for each in SCRIPT:
            if "missing" in each:  # the error would break off the response
                real.servers["r1"].query(each, {"distributed_ddl_task_timeout": 0})
            else:
                results.append(statuses(real.servers["r1"].query(each)))
        znodes = with_session(real.zookeeper, lambda session: subtree(session, QUEUE, 4))
    assert play(model) == (results, outline(znodes, lambda host: names[host.rpartition(":")[2]]))

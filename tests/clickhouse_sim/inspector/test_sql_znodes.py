"""Reading znodes through system.zookeeper, as current and old releases provide it."""

import asyncio
import re
from collections import Counter

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources.capture import Detail, capture
from clickhouse_sim.inspector.sources.snapshot import child_of
from clickhouse_sim.inspector.sources.snapshot_file import load, save
from clickhouse_sim.inspector.sources.source import RecordedSource
from clickhouse_sim.inspector.sources.sql.queries import QueryFailed
from clickhouse_sim.inspector.sources.sql.znodes import SqlZnodes
from clickhouse_sim.simulation.scenarios.sql import in_greenlet, wait
from coordinator.api import CoordinatorUnreachable, NoNode
from tests.support.inspected import NOW, Tree, get

pytestmark = pytest.mark.real_time


class SystemZookeeper:
    """An old release takes only `path =`, and fails on a path that does not exist.

    `before` gets the paths of each query, and may change `nodes` or raise.
    """

    name = "http://ch:8123"

    def __init__(self, *trees, is_old=False, auxiliary=None):
        self.nodes = trees[0].snapshot(*trees[1:]).nodes
        self.auxiliary = auxiliary and auxiliary.snapshot().nodes
        self.is_old, self.queries, self.before = is_old, [], lambda paths: None

    def query(self, select, settings=None):
        select, _, keeper = select.partition(" AND zookeeperName = ")
        if keeper and not self.auxiliary:
            raise QueryFailed("Code: 47. Unknown identifier zookeeperName")
        if self.is_old and " IN (" in select:
            raise QueryFailed("Code: 36, e.displayText() = must contain condition like path = 'path'")
        self.queries.append(paths := re.findall("'(.*?)'", select))
        self.before(paths)
        return [row for path in paths for row in self._children(self.auxiliary if keeper else self.nodes, path)]

    def _children(self, nodes, path):
        if path not in nodes:
            if self.is_old:
                raise QueryFailed(f"Code: 999, e.displayText() = No node, path: {path}, e.what() = Exception")
            return
        for name in nodes[path].children:
            if node := nodes.get(child_of(path, name)):
                if node.gap == "not permitted":
                    raise QueryFailed("Code: 999. Coordination error: Not authenticated")
                yield {
                    **dict.fromkeys(("czxid", "mzxid", "version", "cversion", "aversion", "dataLength", "pzxid"), 0),
                    "path": path,
                    "name": name,
                    "data": (node.data or b"").hex(),
                    "created": node.stat.ctime // 1000,
                    "modified": node.stat.mtime // 1000,
                    "ephemeralOwner": str(node.stat.ephemeral_owner),
                    "numChildren": max(len(node.children), node.stat.num_children),
                }

    def read(self, work):
        return SqlZnodes(self, rate=1e9).read(work)

    def capture(self, *roots):
        snapshot = self.read(lambda reader: capture(reader, "", Detail.EVERYTHING, roots=roots))
        snapshot.time = NOW
        return snapshot


def kinds(snapshot):
    return [(found.kind, found.zookeeper_path) for found in Diagnosis(snapshot).root_causes()]


def tables(count):
    return [Tree(f"/tables/t{number}", f"t{number}") for number in range(count)]


@pytest.mark.parametrize("is_old", [False, True])
def test_every_znode_is_read_with_its_bytes(is_old):
    tree = Tree().behind().put("replicas/r1/parts/all_1_1_0", b"\xff\x00\n")
    nodes = SystemZookeeper(tree, is_old=is_old).capture().nodes
    assert {path: node.data for path, node in nodes.items() if path in tree.nodes} == {
        path: node.data for path, node in tree.nodes.items()
    }


async def test_the_pause_for_a_large_directory_comes_before_its_query():
    tree = Tree()
    for number in range(1000):
        tree.put(f"log/log-{number:010}", "")
    server, times = SystemZookeeper(tree), {}
    clock = asyncio.get_running_loop().time
    server.before = lambda paths: times.update(dict.fromkeys(paths, clock()))
    znodes = SqlZnodes(server, rate=100, run=wait)
    await in_greenlet(lambda: znodes.read(lambda reader: reader.children(f"{tree.path}/log")))
    assert times[f"{tree.path}/log"] - times[tree.path] >= 9


def test_the_number_of_queries_does_not_grow_with_the_tables():
    few, many = SystemZookeeper(*tables(2)), SystemZookeeper(*tables(200))
    assert (len(few.capture().tables), len(many.capture().tables)) == (2, 200)
    assert len(many.queries) == len(few.queries) < 20


@pytest.mark.parametrize("is_old", [False, True])
def test_a_table_that_is_dropped_meanwhile_is_no_error(is_old):
    server = SystemZookeeper(*tables(9), is_old=is_old)

    def drop(paths):
        if "/tables/t4" in paths:
            server.nodes = {path: node for path, node in server.nodes.items() if not path.startswith("/tables/t4")}

    server.before = drop
    snapshot = server.capture()
    assert (len(snapshot.tables), kinds(snapshot)) == (8, [])
    with pytest.raises(NoNode):
        server.read(lambda reader: reader.children("/tables/t4/log"))


def test_a_deleted_directory_is_not_an_empty_one():
    server, queue = SystemZookeeper(Tree()), "/tables/01/t/replicas/r1/queue"

    async def list_twice(reader):
        assert await reader.children(queue) == []
        del server.nodes[queue]
        await reader.children(queue)

    with pytest.raises(NoNode):
        server.read(list_twice)


def test_an_entry_that_is_queued_while_the_pointer_is_read_is_not_missed():
    server = SystemZookeeper(Tree())

    def copy_an_entry(paths):
        if ["/tables/01/t/replicas/r2" in earlier for earlier in server.queries[:-1]].count(True) == 1:
            server.nodes = Tree().queue("r2", get("all_1_1_0")).snapshot().nodes

    server.before = copy_an_entry
    assert server.capture().nodes["/tables/01/t/replicas/r2/queue"].children == ["queue-0000000000"]


def test_a_first_part_that_leaves_the_queue_meanwhile_is_not_missed():
    server = SystemZookeeper(Tree().queue("r2", get("all_1_1_0")))

    def fetch(paths):
        if "/tables/01/t/replicas/r2/queue" in paths:
            server.nodes = Tree().parts("r2", "all_1_1_0").snapshot().nodes

    server.nodes["/tables/01/t/replicas/r2/parts"].children = []
    server.before = fetch
    assert "all_1_1_0" in server.capture().nodes["/tables/01/t/replicas/r2/parts"].children


def test_the_stat_of_the_log_is_older_than_the_parts():
    server = SystemZookeeper(Tree())

    def append(paths):
        if "/tables/01/t/replicas/r1/parts" in paths:
            log = server.nodes["/tables/01/t/log"]
            log.stat = log.stat._replace(num_children=77)

    server.before = append
    assert server.capture().nodes["/tables/01/t/log"].stat.num_children == 0


def test_an_earlier_listing_is_used_only_if_it_may_be_old():
    server, queue = SystemZookeeper(Tree()), "/tables/01/t/replicas/r2/queue"

    async def list_again(reader):
        await reader.children(queue)
        server.nodes = Tree().queue("r2", get("all_1_1_0")).snapshot().nodes
        return await reader.listing(queue, may_be_old=True), await reader.listing(queue, may_be_old=False)

    assert server.read(list_again) == ([], ["queue-0000000000"])


def test_only_the_directory_of_a_table_is_listed_twice():
    server = SystemZookeeper(*tables(3))
    server.capture()
    listings = Counter(path for paths in server.queries for path in paths if path.startswith("/tables/"))
    assert {path: count for path, count in listings.items() if count > 1} == {f"/tables/t{n}": 2 for n in range(3)}


def test_the_shared_znodes_are_not_older_than_those_of_the_replicas():
    server = SystemZookeeper(Tree())

    def alter(paths):
        if "/tables/01/t/replicas/r1/parts" in paths:
            server.nodes["/tables/01/t/columns"].data = b"new"

    server.before = alter
    assert server.capture().nodes["/tables/01/t/columns"].data == b"new"


def test_a_protected_znode_hides_only_its_own_directory():
    trees = tables(9)
    trees[4].deny("replicas/r1/parts/all_0_0_0")
    assert set(kinds(SystemZookeeper(*trees).capture())) == {("unreadable", "/tables/t4")}


def test_a_directory_that_is_too_large_is_never_listed():
    server = SystemZookeeper(Tree().put("blocks", num_children=10**6))
    with pytest.raises(Exception, match="too many to list"):
        server.read(lambda reader: reader.get("/tables/01/t/blocks/some"))
    assert not any("/tables/01/t/blocks" in paths for paths in server.queries)


def test_a_lost_connection_is_not_an_empty_tree():
    server = SystemZookeeper(Tree())

    def fail(paths):
        if "/tables/01/t" in paths:
            raise QueryFailed("Code: 999. Coordination error: Connection loss")

    server.before = fail
    with pytest.raises(CoordinatorUnreachable, match="Connection loss"):
        server.capture()


def test_an_auxiliary_keeper_can_have_the_same_path(tmp_path):
    snapshot = SystemZookeeper(Tree(), auxiliary=Tree(name="u", replicas=("a", "b")).stop("b")).capture(
        "/tables", "zk2:/tables"
    )
    save(snapshot, tmp_path / "s")
    recorded = RecordedSource("s", load(tmp_path / "s"))
    for found in (snapshot, recorded.snapshot(), recorded.snapshot("zk2:/tables"), recorded.snapshot("u")):
        assert kinds(found) == [("replica-inactive", "zk2:/tables/01/t")]
    assert recorded.snapshot().tables == ["/tables/01/t", "zk2:/tables/01/t"]


def test_a_release_that_cannot_read_an_auxiliary_keeper_names_the_option():
    (found,) = Diagnosis(SystemZookeeper(Tree()).capture("/tables", "zk2:/tables")).root_causes()
    assert (found.severity, found.zookeeper_path) == ("unknown", "zk2:/tables")
    assert "--zookeeper and the address of zk2" in found.evidence

"""Znode trees for the inspector's tests: recorded from ClickHouse, or built in the current layout."""

import json
import lzma
from functools import cache
from hashlib import md5

from click.testing import CliRunner

from clickhouse_sim.cli.main import main
from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.waits.explanations import Question
from clickhouse_sim.inspector.sources.snapshot import NO_STAT, Node, Snapshot
from clickhouse_sim.inspector.sources.snapshot_file import parse
from clickhouse_sim.inspector.sources.system_tables import server_report
from replica.protocol.mutation_entry import MutationEntry
from replica.protocol.znodes import Host, ReplicaContents, TableZnodes, replica_creation, table_creation
from replica.storage.parts.checksums import PartHeader
from tests.support.paths import ROOT

NOW = 1_700_000_000
OLD = 2 * 3600
HEAD = "format version: 4\ncreate_time: 2023-11-14 22:00:00\nsource replica: r1\nblock_id: \n"


def chsim(*arguments, **environment):
    return CliRunner().invoke(main, list(map(str, arguments)), env=environment, catch_exceptions=False)


def records(*arguments):
    result = chsim(*arguments)
    assert "Error:" not in result.stderr
    return [json.loads(line) for line in result.stdout.splitlines()]


@cache
def moments():
    return json.loads(lzma.decompress((ROOT / "tests/data/clickhouse-18.16/moments.json.xz").read_bytes()))


def recorded(name, *, with_servers=True):
    snapshot = parse(moments()[name]["znodes"])
    if with_servers:
        snapshot.servers = [server_report(*each) for each in moments()[name]["servers"].items()]
    return snapshot


def get(part):
    return f"{HEAD}get\n{part}\n"


def merge(*parts):
    return HEAD + "\n".join(["merge", *parts[:-1], "into", parts[-1], "deduplicate: 0\n"])


def mutate(source, result, alter_version=None):
    text = f"{HEAD}mutate\n{source}\nto\n{result}\n"
    if alter_version:
        text += f"alter_version\n{alter_version}\n"
    return text


def alter(version):
    return (
        f"{HEAD}alter\nalter_version\n{version}\nhave_mutation\n1\n"
        + "columns_str_size:\n1\nc\nmetadata_str_size:\n1\nm\n"
    )


def header(content=b"a", compression=b"a"):
    return PartHeader(bytes(16), 1, 1, compression * 16, bytes(16), (content * 16)[:16]).to_bytes()


class Tree:
    """A healthy table whose replicas have all_0_0_0. Methods change it and return it. New znodes are `age` s old."""

    def __init__(self, path="/tables/01/t", name="t", replicas=("r1", "r2"), age=OLD):
        self.path, self.name, self.age = path, name, age
        self.nodes, self.servers, self._entries = {}, {}, 0
        table, contents = TableZnodes(path), ReplicaContents("primary key: k\n", "`k` UInt64\n", 0, False, "")
        creations = table_creation(table, table.replica(replicas[0]), contents)
        creations += [
            each for name in replicas[1:] for each in replica_creation(table, table.replica(name), contents, 0)
        ]
        for each in creations:
            self.put(each.path.removeprefix(path).lstrip("/"), each.data)
        self.put("block_numbers/all")
        for session, replica in enumerate(replicas, 1):
            self.put(f"replicas/{replica}/is_active", ephemeral_owner=session)
            self.put(f"replicas/{replica}/host", Host(replica, 9009, 9000, "db", name, "http").to_text())
            self.put(f"replicas/{replica}/log_pointer", "0").parts(replica, "all_0_0_0")

    def put(self, path, value="", **stat):
        time = (NOW - self.age) * 1000
        data = value if isinstance(value, bytes) else value.encode()
        self.nodes[f"{self.path}/{path}".rstrip("/")] = Node(
            data, NO_STAT._replace(ctime=time, mtime=time, data_length=len(data), **stat)
        )
        return self

    def remove(self, path):
        self.nodes = {
            key: node for key, node in self.nodes.items() if not f"{key}/".startswith(f"{self.path}/{path}/")
        }
        return self

    def deny(self, path):
        self.remove(path).nodes[f"{self.path}/{path}"] = Node(gap="not permitted")
        return self

    def stop(self, replica):
        return self.remove(f"replicas/{replica}/is_active")

    def parts(self, replica, *names):
        for name in names:
            content = b"a" if name == "all_0_0_0" else md5(name.encode()).digest()
            self.put(f"replicas/{replica}/parts/{name}", header(content))
        return self

    def queue(self, replica, text, **reported):
        name, self._entries = f"queue-{self._entries:010}", self._entries + 1
        if reported:
            self.report(replica, "replication_queue", node_name=name, **reported)
        return self.put(f"replicas/{replica}/queue/{name}", text)

    def behind(self, **reported):
        """r2 has to fetch all_1_1_0 from r1."""
        return self.parts("r1", "all_1_1_0").queue("r2", get("all_1_1_0"), **reported)

    def mutation(self, block=5, alter_version=-1, number=0, commands="DELETE WHERE k"):
        return self.put(
            f"mutations/{number:010}",
            MutationEntry(NOW, commands, {"all": block}, "r1", alter_version).to_znode(),
        )

    def report(self, replica, table, **row):
        own = {"database": "db", "table": self.name, "zookeeper_path": self.path, "replica_name": replica}
        self.servers.setdefault(replica, {"replicas": [own]}).setdefault(table, []).append(own | row)
        return self

    def snapshot(self, *others):
        trees = (self, *others)
        snapshot = Snapshot(
            NOW, {path: node for each in trees for path, node in each.nodes.items()}, [each.path for each in trees]
        )
        snapshot.servers = [server_report(*server) for each in trees for server in each.servers.items()]
        snapshot.link()
        for node in snapshot.nodes.values():
            if node.children and node.data is not None:
                node.stat = node.stat._replace(num_children=len(node.children))
        return snapshot

    def why(self, **question):
        return Diagnosis(self.snapshot()).explanations(Question(**question))

    def check(self):
        return Diagnosis(self.snapshot()).findings()

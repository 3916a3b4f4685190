"""A sharded cluster of ClickHouse 18.16 on loopback, with a DDL queue."""

import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from benchmarks.clickhouse_server import ClickHouseServer
from benchmarks.processes import LOOPBACK, NotInstalled
from benchmarks.zookeeper import ZooKeeper
from replica.protocol.topology import Shard, Topology

DDL_QUEUE = "/clickhouse/task_queue/ddl"


@dataclass(frozen=True)
class RealShards:
    """`servers` and their native `ports` are listed by name. `zookeeper` is `host:port`."""

    zookeeper: str
    servers: dict[str, ClickHouseServer]
    ports: dict[str, int]
    folder: Path

    def everywhere(self, statement: str) -> None:
        for server in self.servers.values():
            server.query(statement)


@contextmanager
def real_shards(folder: Path, topology: Topology) -> Iterator[RealShards]:
    """Start a topology's servers, or skip the test. `topology.shards` is the cluster named `default`."""
    with ExitStack() as stack:
        try:
            address = stack.enter_context(ZooKeeper(folder / "zookeeper")).address
            servers = {name: ClickHouseServer(name, folder / name, address) for name in topology.servers}
        except NotInstalled as missing:
            pytest.skip(str(missing))
        configs = {name: folder / name / "config.xml" for name in servers}
        ports = {name: int(re.search(r"<tcp_port>(\d+)", each.read_text())[1]) for name, each in configs.items()}
        clusters = "".join(
            f"<{name}>{''.join(_shard(each, ports) for each in shards)}</{name}>"
            for name, shards in {"default": topology.shards, **topology.clusters}.items()
        )
        added = (
            f"<distributed_ddl><path>{DDL_QUEUE}</path></distributed_ddl><remote_servers>{clusters}</remote_servers>"
        )
        for name, config in configs.items():
            text = config.read_text().replace("<shard>01<", f"<shard>{topology.shard_of(name)}<")
            config.write_text(text.replace("</yandex>", f"{added}</yandex>"))
            stack.callback(servers[name].kill)
            servers[name].start()
        yield RealShards(address, servers, ports, folder)


def _shard(shard: Shard, ports: dict[str, int]) -> str:
    replicas = "".join(f"<replica><host>{LOOPBACK}</host><port>{ports[n]}</port></replica>" for n in shard.replicas)
    internal = f"<internal_replication>{str(shard.internal_replication).lower()}</internal_replication>"
    return f"<shard><weight>{shard.weight}</weight>{internal}{replicas}</shard>"

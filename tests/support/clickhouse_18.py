"""Replicas of Debian's ClickHouse 18.16 on Apache ZooKeeper, as the cluster `default`."""

from contextlib import ExitStack, contextmanager

from benchmarks.clickhouse_server import ClickHouseServer
from benchmarks.zookeeper import ZooKeeper

PASSWORD = "s3/cr@t"
_ACCOUNT = "<networks><ip>127.0.0.1</ip></networks><quota>default</quota>"
_USERS = f"""
<profiles><reading><readonly>1</readonly></reading></profiles>
<users>
  <loader><password>{PASSWORD}</password><profile>default</profile>{_ACCOUNT}</loader>
  <reader><password></password><profile>reading</profile>{_ACCOUNT}</reader>
</users>
"""


@contextmanager
def replicas(folder, count=2):
    """Yield running servers. Besides `default`, they have the users `loader` and `reader`. Raises NotInstalled."""
    with ExitStack() as stack:
        zookeeper = stack.enter_context(ZooKeeper(folder / "zookeeper"))
        servers = [ClickHouseServer(f"r{n}", folder / f"r{n}", zookeeper.address) for n in range(1, count + 1)]
        hosts = "".join(f"<replica><host>127.0.0.1</host><port>{s.tcp_port}</port></replica>" for s in servers)
        shard = f"<shard><internal_replication>true</internal_replication>{hosts}</shard>"
        for server in servers:
            server.configure(f"<remote_servers><default>{shard}</default></remote_servers>")
            server.configure("<distributed_ddl><path>/clickhouse/task_queue/ddl</path></distributed_ddl>")
            server.configure(_USERS, "users")
            stack.callback(server.kill)
            server.start()
        yield servers


def url_of(server, account=""):
    return f"http://{account}127.0.0.1:{server.http_port}?native_port={server.tcp_port}"

"""Real members in containers, while they are killed, cut off and healed: nothing acknowledged is lost or doubled."""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
import textwrap
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import clickhouse_connect
import clickhouse_driver
import docker
import pytest

from clickhouse_sim.cluster.coordination import OwnKeeper, OwnZooKeeper
from clickhouse_sim.cluster.settings import Backend
from clickhouse_sim.inspector.sources.flight_server import system_rows
from tests.support.chsim import Chsim
from tests.support.http_cluster import wait_until
from tests.support.paths import ROOT
from tests.support.real_cluster import CREATE, Client, RealCluster, wear

pytestmark = [pytest.mark.docker, pytest.mark.timeout(300)]


@pytest.fixture
def engine() -> Iterator[Any]:
    client = docker.from_env()
    yield client
    client.close()


@pytest.fixture
def contained(tmp_path: Path) -> Iterator[RealCluster]:
    contained = RealCluster(tmp_path / "cluster", Backend.DOCKER)
    yield contained
    if contained.cluster.folder.has_cluster():
        contained.cluster.down(data=True)


def check_clients(chsim):
    """Insert a block over HTTP, retry it over TCP on another replica, and read it once on the third."""
    r1, r2, r3 = (each for each in chsim.records("status") if each["http"])
    first, third = (clickhouse_connect.get_client(dsn=each["http"]) for each in (r1, r3))
    first.command("CREATE TABLE clients ON CLUSTER default (k UInt8) ENGINE = ReplicatedMergeTree ORDER BY k")
    first.insert("clients", [(1,)])
    with clickhouse_driver.Client(*r2["native"].split(":")) as second:
        second.execute("INSERT INTO clients VALUES", [(1,)])
    third.command("SYSTEM SYNC REPLICA clients")
    assert third.query("SELECT k FROM clients").result_rows == [(1,)]


def test_clients_reach_the_published_ports(contained, tmp_path):
    contained.up()
    check_clients(Chsim(tmp_path / "cluster"))


def check_shards(chsim):
    """Use a Distributed table on two shards of two replicas, while the second shard is cut off and then killed."""
    assert [member["shard"] for member in chsim.records("status")] == [None, "01", "01", "02", "02"]
    first = clickhouse_connect.get_client(dsn=chsim.records("status")[1]["http"])
    first.command(
        "CREATE TABLE local ON CLUSTER default (k UInt8) "
        "ENGINE = ReplicatedMergeTree('/clickhouse/tables/{shard}/local', '{replica}') ORDER BY k"
    )
    first.command("CREATE TABLE sharded ON CLUSTER default AS local ENGINE = Distributed(default, default, local, k)")
    first.command("INSERT INTO sharded SETTINGS distributed_foreground_insert = 1 VALUES (1), (2)")

    for peer in ("r3", "r4"):
        chsim.records("partition", "r1", peer)
    first.command("INSERT INTO sharded VALUES (3), (4)")
    wait_until(lambda: "send-queue-failing" in chsim.run("check").stdout)
    chsim.records("heal")
    first.command("SYSTEM FLUSH DISTRIBUTED sharded")

    for server in ("r3", "r4"):
        chsim.records("kill", server)
    first.command("INSERT INTO sharded VALUES (5), (6)")
    assert "ALL_CONNECTION_TRIES_FAILED" in chsim.run("sql", "SELECT count() FROM sharded").stderr
    for command in (("kill", "r1"), ("start", "r4"), ("start", "r3"), ("start", "r1")):
        chsim.records(*command)
    chsim.sql("SYSTEM FLUSH DISTRIBUTED sharded; SYSTEM SYNC REPLICA ON CLUSTER default local")
    placed = "SELECT _shard_num AS shard, arraySort(groupArray(k)) AS keys FROM sharded GROUP BY ALL ORDER BY ALL"
    for server in ("r1", "r2", "r3", "r4"):
        rows = chsim.records("sql", placed, "--replica", server)
        assert rows == [{"shard": 1, "keys": [2, 4, 6]}, {"shard": 2, "keys": [1, 3, 5]}], server


def test_two_shards(contained, tmp_path):
    chsim = Chsim(tmp_path / "cluster")
    chsim.records("up", "--backend", "docker", "--shards", "2", "--replicas", "2")
    check_shards(chsim)
    chsim.records("down")
    chsim.records("up")
    assert chsim.sql("SELECT sum(k) AS total FROM sharded") == [{"total": 21}]


def test_the_zookeeper_leader_is_killed_and_the_next_cut_off(contained: RealCluster) -> None:
    contained.up(OwnZooKeeper(3))
    cluster = contained.cluster

    def misfortunes(client: Client) -> None:
        first = _leader(contained)
        cluster.kill(first)
        client.progresses()
        cluster.start(first)
        contained.until(lambda: len(_modes(contained)) == 3)
        second = _leader(contained)
        cluster.partition(second)
        contained.until(lambda: "leader" in [mode for name, mode in _modes(contained).items() if name != second])
        client.progresses()
        cluster.heal()
        contained.until(lambda: list(_modes(contained).values()).count("leader") == 1 and len(_modes(contained)) == 3)
        cluster.kill("r3")
        client.progresses()
        cluster.start("r3")

    wear(contained, misfortunes)


def test_who_returns_at_another_address_is_still_cut_off(contained: RealCluster, engine: Any) -> None:
    contained.up()
    cluster = contained.cluster
    cluster.partition("r1", "r2")
    cluster.partition("r1", "r3")
    cluster.kill("r1")
    taker = engine.containers.run(
        os.environ.get("CHSIM_IMAGE", "clickhouse-sim"),
        ["coordinator", "serve", "--dir", "/data"],
        detach=True,
        network=cluster.folder.project,
        labels={"chsim.cluster": cluster.folder.project},  # it goes with the others
    )
    cluster.start("r1")
    r1 = engine.containers.get(f"{cluster.folder.project}-r1")
    taker.reload()
    networks = [each.attrs["NetworkSettings"]["Networks"][cluster.folder.project] for each in (r1, taker)]
    assert networks[0]["IPAddress"] != networks[1]["IPAddress"]
    contained.chsim.records("sql", "INSERT INTO t VALUES (1)", "--replica", "r3")
    contained.until(lambda: contained.keys("r2") == [1])
    _, address = cluster.chosen_replica("r1")
    contained.until(lambda: any(entry["num_tries"] > 0 for entry in system_rows(address, "replication_queue")))
    assert contained.keys("r1") == []


def test_a_network_pulled_by_hand(contained: RealCluster, engine: Any) -> None:
    """docker network disconnect, and a new address at the return."""
    contained.up()
    (network,) = engine.networks.list(filters=contained.label)
    container = engine.containers.get(f"{contained.cluster.folder.project}-r2")
    network.disconnect(container)
    contained.chsim.records("sql", "INSERT INTO t VALUES (1)")
    network.connect(container, aliases=["r2"])
    contained.until(lambda: contained.cluster.member("r2").running)
    contained.until(lambda: contained.keys("r2") == [1])
    contained.chsim.records("sql", "INSERT INTO t VALUES (2)", "--replica", "r3")
    contained.require_agreement([1, 2])


def test_down_removes_what_up_made_and_nothing_else(contained: RealCluster, engine: Any) -> None:
    contained.up()
    image = os.environ.get("CHSIM_IMAGE", "clickhouse-sim")
    another = {"name": f"{contained.cluster.folder.project}0", "labels": {"chsim.cluster": "another"}}
    bystander = engine.containers.create(image, ["--help"], **another)
    others = [engine.networks.create(**another), engine.volumes.create(**another)]
    try:
        assert contained.chsim.records("sql", "INSERT INTO t VALUES (1)")[0]["status"] == "stored"
        contained.cluster.partition("r1")
        down = contained.chsim.run("down")
        assert (down.returncode, down.stderr.strip()) == (0, "Stopped r1, r2, r3, coordinator.")
        assert engine.containers.list(all=True, filters=contained.label) == []
        assert engine.networks.list(filters=contained.label) == []
        assert len(engine.volumes.list(filters=contained.label)) == 4, "its data stay"
        up = contained.chsim.run("up")
        assert up.returncode == 0, up.stderr
        assert contained.keys("r1") == [1]
        down = contained.chsim.run("down", "--volumes")
        assert down.returncode == 0, down.stderr
        assert engine.volumes.list(filters=contained.label) == []
        assert contained.chsim.run("status").returncode == 69
        for each in (bystander, *others):
            each.reload()
    finally:
        bystander.remove(v=True)
        for each in others:
            each.remove()


def test_a_missing_image_is_one_sentence(
    contained: RealCluster, engine: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CHSIM_ZOOKEEPER_IMAGE", "no-such-image:1")
    chsim = Chsim(contained.cluster.folder.root)  # in the environment as it is now
    up = chsim.run("up", "--backend", "docker", "--coordinator", "zookeeper")
    assert up.returncode == 69
    assert re.fullmatch(
        r"Error: the Docker engine has no image no-such-image:1, .*CHSIM_ZOOKEEPER_IMAGE\n", up.stderr
    )
    assert engine.containers.list(all=True, filters=contained.label) == []
    assert engine.networks.list(filters=contained.label) == []
    assert engine.volumes.list(filters=contained.label) == []


def test_what_others_made_is_neither_used_nor_removed(contained: RealCluster, engine: Any) -> None:
    project = contained.cluster.folder.project
    up = ("up", "--backend", "docker", "--replicas", "1")
    image = os.environ.get("CHSIM_IMAGE", "clickhouse-sim")
    for kind, make, options in (
        ("container", lambda: engine.containers.create(image, name=f"{project}-r1"), {"v": True}),
        ("network", lambda: engine.networks.create(project), {}),
        ("volume", lambda: engine.volumes.create(f"{project}-coordinator"), {}),
    ):
        foreign = make()
        refused = contained.chsim.run(*up)
        assert refused.returncode == 69
        assert f"has a {kind} {foreign.name} that does not belong to this cluster, so nothing was" in refused.stderr
        foreign.reload()
        foreign.remove(**options)
        for made in (engine.containers.list(all=True), engine.networks.list(), engine.volumes.list()):
            assert not [each for each in made if each.name.startswith(project)], kind

    assert contained.chsim.run(*up).returncode == 0
    contained.cluster.folder.forget_cluster()
    refused = contained.chsim.run(*up)
    assert refused.returncode == 69
    _, _, commands = refused.stderr.rpartition("or remove them: ")
    subprocess.run(commands, shell=True, check=True, capture_output=True)
    assert contained.chsim.run(*up).returncode == 0


# The folders, the user and the start of clickhouse/clickhouse-keeper, around our coordinator.
KEEPER_STAND_IN = {
    "Dockerfile": """
        ARG BASE
        FROM ${BASE}
        USER root
        RUN mkdir /var/lib/clickhouse /etc/clickhouse-keeper
        VOLUME /var/lib/clickhouse /etc/clickhouse-keeper
        COPY entrypoint.sh /
        HEALTHCHECK NONE
        ENTRYPOINT ["sh", "-eux", "/entrypoint.sh"]
    """,
    "entrypoint.sh": """
        as_its_user() { setpriv --reuid 101 --regid 101 --clear-groups "$@"; }
        configured() {
            as_its_user sed -n "s:.*<$1>\\(.*\\)</$1>.*:\\1:p" /etc/clickhouse-keeper/keeper_config.xml
        }
        mkdir -p /var/lib/clickhouse/coordination/log
        chown -R 101:101 /var/lib/clickhouse
        test "$KEEPER_SERVER_ID" = 1
        as_its_user chsim coordinator serve --listen "0.0.0.0:$(configured tcp_port)" \\
            --dir "$(configured log_storage_path)"
    """,
}


def test_a_keeper_is_given_what_its_image_expects(
    contained: RealCluster, engine: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, text in KEEPER_STAND_IN.items():
        (tmp_path / name).write_text(textwrap.dedent(text))
    base = {"BASE": os.environ.get("CHSIM_IMAGE", "clickhouse-sim")}
    stand_in, _ = engine.images.build(path=str(tmp_path), buildargs=base, rm=True)
    monkeypatch.setenv("CHSIM_KEEPER_IMAGE", stand_in.id)
    contained.up(OwnKeeper(1))
    contained.chsim.records("sql", "INSERT INTO t VALUES (1)")
    contained.cluster.down()
    contained.cluster.up()
    contained.require_agreement([1])
    contained.cluster.down(data=True)
    engine.images.remove(stand_in.id)


def test_a_member_is_nobody_special(contained: RealCluster, engine: Any) -> None:
    contained.up()
    container = engine.containers.get(f"{contained.cluster.folder.project}-r1")
    status, output = container.exec_run(["sh", "-c", "id -u; ls /opt/chsim/bin; command -v gcc cc make git"])
    words = output.decode().split()
    assert words[0] == "10001"
    assert "chsim" in words
    assert not {"pip", "pip3"} & set(words)
    assert status != 0, "none of the compilers is there"
    bindings = container.attrs["NetworkSettings"]["Ports"].values()
    assert {each["HostIp"] for published in bindings for each in published} == {"127.0.0.1"}


def compose_of(kind: str, folder: Path) -> Callable[..., subprocess.CompletedProcess[str]]:
    """Compose with one of the files, as a project for tests. Debian's does not know `name:` yet."""
    source = ROOT / "compose" / ("compose.yaml" if kind == "embedded" else f"compose.{kind}.yaml")
    text = re.sub("(?m)^name: .*", "", source.read_text()).replace("chsim-compose-", "chsim-test-")
    for relative in ("./toolbox", "./keeper.xml"):
        text = text.replace(relative, str(source.parent / relative))
    (folder / "compose.yaml").write_text(text)
    compose = ["docker-compose", "--ansi", "never", "-p", f"chsim-test-{kind}", "-f", str(folder / "compose.yaml")]

    def composed(*arguments: str) -> subprocess.CompletedProcess[str]:
        done = subprocess.run([*compose, *arguments], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done

    return composed


@pytest.fixture
def composed(kind: str, tmp_path: Path) -> Iterator[Callable[..., subprocess.CompletedProcess[str]]]:
    """Runs Compose with the file of this kind. `tmp_path` is the cluster's directory."""
    if not shutil.which("docker-compose"):
        pytest.skip("docker-compose is not installed: run scripts/peers docker")
    (tmp_path / "cluster.json").write_bytes(
        (ROOT / "compose" / kind / "cluster.json").read_bytes().replace(b"chsim-compose", b"chsim-test")
    )
    composed = compose_of(kind, tmp_path)
    yield composed
    composed("down", "--volumes")


def compose_up(composed, chsim):
    composed("up", "--detach", "--no-build")
    deadline = time.monotonic() + 60
    while {member["state"] for member in chsim.records("status")} != {"serves"}:
        assert time.monotonic() < deadline, chsim.run("status").stdout
        time.sleep(0.3)


@pytest.mark.parametrize("kind", ["shards"])
def test_two_shards_of_compose(composed, tmp_path):
    chsim = Chsim(tmp_path)
    compose_up(composed, chsim)
    check_shards(chsim)


@pytest.mark.parametrize("kind", ["embedded", "zookeeper"])
def test_a_cluster_of_compose(composed, tmp_path):
    """The same commands, from the host and from the toolbox."""
    chsim = Chsim(tmp_path)
    compose_up(composed, chsim)
    check_clients(chsim)
    chsim.records("sql", CREATE)
    chsim.records("sql", "INSERT INTO t VALUES (1)", "--replica", "r1")
    chsim.records("partition", "r3", "coordinator")
    chsim.records("sql", "INSERT INTO t VALUES (2)", "--replica", "r1")
    assert chsim.records("sql", "SELECT count() AS n FROM t", "--replica", "r3") == [{"n": 1}]
    chsim.records("heal")
    chsim.records("kill", "r2")
    chsim.records("start", "r2")
    asked = composed("run", "--rm", "toolbox", "sql", "INSERT INTO t VALUES (2)", "--replica", "r2")
    assert '"status": "duplicate"' in asked.stdout
    assert '"type": "GET_PART"' in composed("run", "--rm", "toolbox", "log", "t").stdout
    refused = chsim.run("down")
    assert (refused.returncode, "managed by Docker Compose" in refused.stderr) == (1, True)
    composed("down")
    compose_up(composed, chsim)
    assert chsim.records("sql", "SELECT count() AS n FROM t", "--replica", "r2") == [{"n": 2}], "volumes stay"


@pytest.mark.parametrize("kind", ["keeper"])
def test_compose_understands_the_file_of_keepers(composed) -> None:
    services = composed("config", "--services").stdout.split()
    assert {"keeper1", "keeper2", "keeper3", "r1", "r2", "r3"} <= {*services}


def _modes(contained: RealCluster) -> dict[str, str]:
    """Of every ZooKeeper that is part of an ensemble: leader or follower."""
    found = {}
    for state in contained.cluster.status():
        if state.name.startswith("zk") and state.endpoint:
            host, _, port = state.endpoint.rpartition(":")
            with socket.create_connection((host, int(port)), timeout=5) as connection:
                connection.sendall(b"srvr")
                answer = b"".join(iter(lambda connection=connection: connection.recv(4096), b""))
            if mode := re.search(rb"Mode: (\w+)", answer):
                found[state.name] = mode[1].decode()
    return found


def _leader(contained: RealCluster) -> str:
    return next(name for name, mode in _modes(contained).items() if mode == "leader")

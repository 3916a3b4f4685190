"""Topologies from numbers and from a user's ClickHouse configuration."""

import json
import shlex
from dataclasses import asdict, replace

import pytest
import yaml

from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.container_plan import container_plan
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.cluster.layout import chosen_topology
from clickhouse_sim.cluster.settings import Settings, decode_settings, encode_settings
from replica.api.errors import BadArguments, NoElementsInConfig
from replica.protocol.macros import ConfiguredNames, expanded
from replica.protocol.topology import Shard, Topology
from tests.support.cli_cluster import CliCluster
from tests.support.paths import ROOT


def shard(*hosts, more=""):
    return f"<shard>{more}{''.join(f'<replica><host>{h}</host><port>9000</port></replica>' for h in hosts)}</shard>"


HEAVY = shard("a.test", "b.test", more="<weight>3</weight><internal_replication>true</internal_replication>")
MAIN = f"<main><secret>s</secret>{HEAVY}{shard('c.test')}</main>"
LAYOUT = (Shard(("r1", "r2"), 3, True), Shard(("r3",), 1, False))
YAML = """
remote_servers:
  "@replace": replace
  main:
    shard:
      - weight: 3
        internal_replication: true
        replica:
          - {host: a.test, port: 9000}
          - {host: b.test, port: 9000}
      - replica: {host: c.test, port: 9000}
macros:
  layer: 07
"""


def xml(clusters="", **macros):
    listed = "".join(f"<{name}>{value}</{name}>" for name, value in macros.items())
    return f"<clickhouse><remote_servers>{clusters}</remote_servers><macros>{listed}</macros></clickhouse>"


@pytest.fixture
def read(tmp_path):
    def read(*texts, suffix="xml", **names):
        paths = [tmp_path / f"{number}.{suffix}" for number in range(len(texts))]
        for path, text in zip(paths, texts, strict=True):
            path.write_text(text)
        return chosen_topology(None, None, paths, ConfiguredNames(**names))

    return read


def test_servers_are_numbered_shard_by_shard():
    topology = chosen_topology(2, 2)
    assert {name: topology.shard_of(name) for name in topology.servers} == {
        "r1": "01",
        "r2": "01",
        "r3": "02",
        "r4": "02",
    }
    assert chosen_topology(None, None) == Topology.one_shard(["r1", "r2", "r3"])


def test_xml_and_yaml_give_the_same_topology(read):
    topology = read(xml(MAIN, layer="07"))
    assert (topology.shards, topology.clusters) == (LAYOUT, {"main": LAYOUT})
    assert topology.labels == {"r1": "a.test:9000", "r2": "b.test:9000", "r3": "c.test:9000"}
    assert topology.macros["r3"] == {"layer": "07"}
    assert read(YAML, suffix="yaml") == topology
    assert Topology.from_record(json.loads(json.dumps(asdict(topology)))) == topology


def test_one_servers_macros_do_not_make_all_servers_its_replicas(read):
    topology = read(xml(MAIN, shard="s1", replica="a.test", shard_id="1", host="a", region="eu"))
    assert [topology.shard_of(name) for name in topology.servers] == ["01", "01", "02"]
    assert topology.macros["r3"] == {}
    assert topology.configured.unconfirmed_macros == {"shard_id": "1", "host": "a", "region": "eu"}
    assert read(xml(MAIN, region="eu"), xml(replica="a")).macros["r3"] == {"region": "eu"}


def test_one_shard_keeps_its_macro(read):
    assert read(xml(f"<main>{HEAVY}</main>", shard="s1", replica="a")).shard_of("r2") == "s1"


def test_each_server_can_have_its_own_file(read):
    topology = read(xml(MAIN), *(xml(replica=name, shard=each) for name, each in zip("cab", "xyz", strict=True)))
    assert "".join(map(topology.shard_of, topology.servers)) == "yzx"


def test_the_main_cluster_decides_the_shard_macro(read):
    wide = f"<wide>{shard('a.test')}{shard('b.test')}{shard('c.test')}{shard('d.test')}</wide>"
    stock = f"<test_local>{shard('localhost')}{shard('127.0.0.2')}</test_local>"
    topology = read(xml(stock + wide + MAIN, cluster="main"))
    assert list(topology.clusters) == ["wide", "main"]
    assert [topology.shard_of(name) for name in topology.servers] == ["01", "01", "02", "03"]
    assert len(read(xml(wide + MAIN)).shards) == 4
    assert len(read(xml(wide + MAIN), clusters=("main",)).shards) == 2


def test_files_merge_and_substitute(tmp_path, monkeypatch):
    monkeypatch.setenv("REGION", "eu")
    (tmp_path / "config.d").mkdir()
    (tmp_path / "more.xml").write_text(f"<yandex><servers>{MAIN}</servers></yandex>")
    (tmp_path / "config.xml").write_text(xml(f"<old>{shard('x.test')}</old>", gone="1", layer="1"))
    (tmp_path / "config.d" / "own.xml").write_text(
        f'<clickhouse><include_from>{tmp_path}/more.xml</include_from><remote_servers incl="servers" replace="1"/>'
        '<macros><gone remove="1"/><layer>2</layer><region from_env="REGION"/></macros></clickhouse>'
    )
    topology = chosen_topology(None, None, tmp_path / "config.xml")
    assert topology.clusters == {"main": LAYOUT}
    assert topology.macros["r1"] == {"layer": "2", "region": "eu"}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("<clickhouse><remote_servers>", "Cannot parse"),
        (xml(), "no cluster"),
        (xml("<c><shard/></c>"), "at least one replica"),
        (xml(f"<c>{shard('a', more='<weight>-1</weight>')}</c>"), "weight must be"),
        (xml(f"<c>{shard('a', more='<weight>0</weight>')}</c>"), "weight above 0"),
        (xml("<c><node><host>a</host><default_database>d</default_database></node></c>"), "default_database"),
        (xml(f"<c>{shard('a')}</c><c>{shard('b')}</c>"), "appears twice"),
        (xml("<c><discovery/></c>"), "discovery"),
        (xml('<c><node><host from_env="CHSIM_NOT_SET"/></node></c>'), "CHSIM_NOT_SET"),
        (xml(f"<c>{shard(*range(33))}</c>"), "at most 32"),
    ],
)
def test_a_bad_configuration_is_explained(read, text, message):
    with pytest.raises(BadArguments, match=message):
        read(text)


def test_conflicting_options_are_refused(read, tmp_path):
    with pytest.raises(BadArguments, match="must differ between shards"):
        chosen_topology(2, 2, names=ConfiguredNames(macros={"shard": "1"}))
    with pytest.raises(BadArguments, match="omit either"):
        chosen_topology(2, None, tmp_path / "a.xml")
    with pytest.raises(BadArguments, match="one server or of all"):
        read(xml(MAIN, replica="a"), xml(replica="b"))


def test_a_cluster_keeps_its_topology(tmp_path):
    folder = ClusterFolder(tmp_path)
    folder.write_settings(Settings(4, 6.0, 0, layout=json.loads(json.dumps(asdict(Topology.uniform(2, 2))))))
    with pytest.raises(ClusterError, match="of 2 shards, not 3"):
        Cluster(folder).up(shards=3)
    with pytest.raises(ClusterError, match="of 2 replicas in each shard, not 4"):
        Cluster(folder).up(4)


def test_a_stored_layout_must_name_the_servers():
    settings = Settings(3, 6.0, 2181)
    assert decode_settings(encode_settings(settings)) == settings
    with pytest.raises(ValueError, match="must name exactly"):
        decode_settings(encode_settings(replace(settings, layout={"shards": [{"replicas": ["r1"]}]})))


def test_containers_and_compose_pass_the_layout():
    settings = ClusterFolder(ROOT / "compose" / "shards").settings()
    assert settings.topology == Topology.uniform(2, 2)
    services = yaml.safe_load((ROOT / "compose" / "compose.shards.yaml").read_text())["services"]
    for name in settings.replica_names:
        words = shlex.split(services[name]["command"])
        assert json.loads(words[words.index("--layout") + 1]) == settings.layout
        assert f"--layout={json.dumps(settings.layout)}" in container_plan(settings, name).command


def test_a_cluster_shows_the_configuration(tmp_path):
    (tmp_path / "c.yaml").write_text(YAML)
    with CliCluster(config=tmp_path / "c.yaml", macros={"own-shard": "s{shard}"}) as cluster:
        columns = "shard_num, shard_weight, internal_replication, host_name"
        listed = cluster.sql(f"SELECT {columns} FROM system.clusters WHERE cluster = 'main'")
        assert listed == [(1, 3, 1, "r1"), (1, 3, 1, "r2"), (2, 1, 0, "r3")]
        assert cluster.sql("SELECT getMacro('layer'), getMacro('own-shard')", "r3") == [("07", "s02")]
        with pytest.raises(NoElementsInConfig, match="all-shard"):
            cluster.sql(
                "CREATE TABLE t (k UInt8) ENGINE = ReplicatedMergeTree('/{all-shard}/t', '{replica}') ORDER BY k"
            )


def test_a_stored_path_keeps_an_unknown_name_with_a_hyphen():
    assert expanded("/{a-b}/{shard}", {"shard": "01"}, is_stored=True) == "/{a-b}/01"

"""Cluster names and macros: ON CLUSTER, system.clusters and the options that declare them."""

from __future__ import annotations

import pytest
from click.testing import CliRunner
from clickhouse_driver import Client

from clickhouse_sim.cli.commands.cluster import up
from clickhouse_sim.cli.commands.verify import options_of, verify
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.cluster.member_command import service_arguments
from clickhouse_sim.cluster.settings import Settings, decode_settings, encode_settings
from replica.api.errors import ClickHouseError, ClusterDoesntExist

LISTED = "SELECT cluster, count() FROM system.clusters GROUP BY cluster ORDER BY cluster"
LOCAL = "CREATE TABLE l ON CLUSTER main (k UInt8) ENGINE = MergeTree ORDER BY k"


async def test_a_name_that_on_cluster_accepted_is_listed_everywhere_and_after_a_restart(cluster):
    await cluster.start("r1", "r2")
    await cluster.sql(f"{LOCAL}; CREATE DATABASE d ON CLUSTER 'shard_{{shard}}'")
    await cluster.stop("r2")
    await cluster.start("r2")
    assert await cluster.sql(LISTED, "r2") == [("default", 2), ("main", 2), ("shard_01", 2)]
    assert [row[0] for row in await cluster.sql("SHOW CLUSTER 'shard_{shard}'")] == ["shard_01"] * 2


async def test_a_client_that_missed_the_name_cannot_create_a_non_replicated_table(cluster):
    await cluster.start("r1", "r2")
    assert await cluster.sql(LISTED, "r2") == [("default", 2)]
    await cluster.sql("CREATE TABLE t ON CLUSTER main (k UInt8) ENGINE = ReplicatedMergeTree ORDER BY k", "r1")
    with pytest.raises(ClusterDoesntExist, match="--cluster main"):
        await cluster.sql(LOCAL, "r1")
    assert await cluster.sql("EXISTS l") == [(0,)]
    assert ("main", 2) in await cluster.sql(LISTED, "r2")
    await cluster.sql(LOCAL, "r1")


async def test_an_unknown_macro_has_clickhouses_code_and_names_the_option(cluster):
    await cluster.start("r1")
    await cluster.sql("CREATE TABLE t (k UInt8) ENGINE = ReplicatedMergeTree ORDER BY k")
    for sql, code in {
        "CREATE DATABASE d ON CLUSTER '{site}'": 139,
        "CREATE TABLE u (k UInt8) ENGINE = ReplicatedMergeTree('/{site}/u', '{replica}') ORDER BY k": 139,
        "CREATE TABLE u (k UInt8) ENGINE = ReplicatedMergeTree('/u', '{site}') ORDER BY k": 139,
        "ALTER TABLE t FETCH PARTITION tuple() FROM '/{site}/u'": 139,
        "SELECT * FROM cluster('{site}', default, t)": 36,
        "CREATE TABLE d (k UInt8) ENGINE = Distributed('{site}', default, t)": 36,
    }.items():
        with pytest.raises(ClickHouseError, match="--macro site=VALUE") as raised:
            await cluster.sql(sql)
        assert raised.value.code == code, sql


@pytest.mark.chsim(replicas=2, clusters=["main"], macros={"site": "north", "cluster": "all", "host": "h-{replica}"})
def test_the_fixture_takes_clusters_and_macros(chsim_cluster):
    assert chsim_cluster.sql(LISTED) == [("all", 2), ("default", 2), ("main", 2)]
    chsim_cluster.sql(
        f"{LOCAL}; CREATE TABLE t ON CLUSTER main (k UInt8) "
        "ENGINE = ReplicatedMergeTree('/{site}/t', '{host}') ORDER BY k"
    )
    assert chsim_cluster.sql("SELECT zookeeper_path, replica_name FROM system.replicas", "r2") == [
        ("/north/t", "h-r2")
    ]


def test_the_folder_keeps_them_for_each_replica():
    settings = decode_settings(encode_settings(Settings(1, 6.0, 1, clusters=["main"], macros={"site": "a=b"})))
    assert service_arguments(settings, "r1", "data")[-2:] == ["--cluster=main", "--macro=site=a=b"]


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("--macro=site", "NAME=VALUE"),
        ("--macro=replica=x", "set by each server"),
        ("--macro=a={b}", "no macro but"),
        ("--cluster=", "not a cluster name"),
        ("--macro=site=south", "is 'north' in this cluster"),
        ("--macro=shard=02", "is '01' in this cluster"),
    ],
)
def test_up_refuses_bad_names_and_a_changed_macro(tmp_path, option, message):
    ClusterFolder(tmp_path).write_settings(Settings(1, 6.0, 0, macros={"site": "north"}))
    result = CliRunner().invoke(up, ["--dir", str(tmp_path), option])
    assert message in result.output + str(result.exception)


def test_verify_repeats_a_run_with_them():
    with verify.make_context("verify", ["--no-config", "--cluster", "main", "--macro", "a=b", "true"]) as context:
        assert "--cluster main --macro a=b" in options_of(context).repeat_command("", 0)


def test_a_native_client_can_connect_to_each_listed_address(chsim_cluster):
    listed = "SELECT host_name, host_address, port FROM system.clusters WHERE cluster = 'default'"
    rows = chsim_cluster.sql(listed)
    for name, host, port in rows:
        with Client(host, port) as client:
            assert (client.execute("SELECT hostName()"), client.execute(listed)) == ([(name,)], rows)
    chsim_cluster.kill("r3")
    assert chsim_cluster.sql(listed) == rows
    assert len(rows) == 3

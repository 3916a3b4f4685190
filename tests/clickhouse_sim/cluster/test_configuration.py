"""What `--config` applies from a ClickHouse configuration besides the clusters, and what it refuses."""

import datetime
import json
import urllib.error
import urllib.parse
import urllib.request
from dataclasses import replace
from itertools import permutations

import pytest

from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.container_plan import container_plan
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.cluster.layout import chosen_topology
from clickhouse_sim.cluster.settings import Settings
from replica.api.errors import BadArguments, ClickHouseError, NotImplementedInModel, ReplicaAlreadyExists
from replica.protocol.configured import Configured, UserProfile
from replica.protocol.macros import ConfiguredNames
from replica.protocol.topology import Topology
from tests.support.cli_cluster import CliCluster


def tags(**values):
    return "".join(f"<{name}>{value}</{name}>" for name, value in values.items())


def servers(*shards):
    def replica(label):
        host, _, port = label.partition(":")
        return tags(replica=tags(host=host, port=port or 9000))

    return tags(remote_servers=tags(main="".join(tags(shard="".join(map(replica, each.split()))) for each in shards)))


def macros(**values):
    return tags(macros=tags(**values))


def profile(**values):
    return tags(profiles=tags(default=tags(**values)))


TWO = servers("n1 n2")


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text if name.endswith("yaml") else f"<company>{text}</company>")
    return [folder / name for name in files]


@pytest.fixture
def read(tmp_path):
    return lambda *texts: chosen_topology(None, None, write(tmp_path, {f"{n}.xml": t for n, t in enumerate(texts)}))


@pytest.mark.parametrize(
    ("shards", "files", "expected"),
    [
        (("n1 n3", "n2 n4"), [macros(shard=s, replica=f"rep{n}") for n, s in enumerate("baba", 1)], "bbaa"),
        (("a b", "c d"), [macros(shard=s, replica=r) for s in "21" for r in "xy"], "1122"),
        (("a b", "c d"), [macros(shard=s, replica=r) for s in "10" for r in "12"], "0011"),
        (("a", "b c"), [macros(shard=s, replica=r) for s, r in ("px", "py", "qz")], "qpp"),
        (("a.x b.x", "c.x d.x"), [macros(shard=s, replica=r) for s, r in ("pa", "py", "qz", "qw")], "ppqq"),
        (("a", "b"), [macros(shard=s, replica="x", host=f"{h}.x") for s, h in ("pb", "qa")], "qp"),
        (("a", "b"), [macros(shard=s, node=h) for s, h in ("pb", "qa")], "qp"),
        (("a:9440", "b:9440"), [macros(shard=s, replica=h) + tags(tcp_port=9000) for s, h in ("pb", "qa")], "qp"),
        (("a", "b"), [macros(shard=s, replica=1) + tags(interserver_http_host=h) for s, h in ("pb", "qa")], "qp"),
        (("h:1", "h:2"), [macros(shard=s, replica="x") + tags(tcp_port=p) for s, p in ("p2", "q1")], "qp"),
    ],
)
def test_servers_get_their_own_macros_in_any_order_of_the_files(read, shards, files, expected):
    for order in permutations(files):
        topology = read(servers(*shards), *order)
        assert "".join(map(topology.shard_of, topology.servers)) == expected


@pytest.mark.parametrize(
    "files",
    [
        [macros(shard=s, replica=r) for s in "pq" for r in "xy"],
        [macros(shard=s, replica=r, zone=r) for s in "12" for r in "xy"],
        [macros(shard=s, replica=r) for s, r in ("1w", "1x", "1y", "2z")],
    ],
    ids=["shard names", "a macro that groups replicas", "other shard sizes"],
)
def test_macros_that_the_files_do_not_place_are_refused(read, files):
    with pytest.raises(BadArguments, match=r"Cannot determine which of a:9000.*interserver_http_host"):
        read(servers("a b", "c d"), *files)


def test_a_folder_is_read_as_the_server_reads_it(tmp_path):
    write(
        tmp_path,
        {
            "config.xml": tags(
                user_directories=tags(users_xml=tags(path="/srv/absent/accounts.xml")),
                include_from="/srv/absent/values.xml",
                logger=tags(level="trace"),
                max_connections=10,
                async_insert_threads=32,
                max_table_size_to_drop=0,
                dictionaries_lazy_load="true",
                zookeeper='<identity from_env="CHSIM_NOT_SET"/><node from_zk="/n"/>',
            )
            + macros(replica="overridden")
            + '<remote_servers incl="hosts"/>',
            "values.xml": TWO.replace("remote_servers", "hosts"),
            "config.d/a.yaml": "timezone: Asia/Tokyo\nbackground_pool_size: 32\nmacros: {replica: n1}",
            "config.d/b.xml": tags(distributed_ddl=tags(path="/q", max_tasks_in_queue=7)) + profile(limit=1),
            "config.d/c.xml": tags(max_replicated_sends_network_bandwidth_for_server="2G"),
            "accounts.xml": tags(
                profiles=tags(
                    base=tags(max_threads=2, join_use_nulls=1), default=tags(profile="base", max_threads=3)
                ),
                users=tags(default='<password from_env="CHSIM_NOT_SET"/>' + tags(profile="default")),
            ),
            "accounts.d/c.xml": profile(insert_keeper_max_retries=1) + tags(timezone="Europe/Rome"),
        },
    )
    (tmp_path / "config.d" / "gone.xml").symlink_to("absent.xml")
    settings = {"max_threads": "3", "join_use_nulls": "1", "insert_keeper_max_retries": "1"}
    server = {"background_pool_size": "32", "max_tasks_in_queue": "7", "insert_keeper_max_retries": "1"}
    server["max_replicated_sends_network_bandwidth_for_server"] = "2000000000"
    for given in (tmp_path, tmp_path / "config.xml"):
        topology = chosen_topology(None, None, given)
        expected = Configured("Asia/Tokyo", server, profile=UserProfile(settings))
        assert replace(topology.configured, profiles={}, withheld_macros=()) == expected
        assert topology.servers == ("r1", "r2")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (tags(a_future_setting=1, startup_scripts=tags(query="x")), "<a_future_setting>, <startup_scripts>"),
        (tags(async_insert_threads=0), "<async_insert_threads>"),
        (tags(default_database="other"), "<default_database>"),
        (tags(max_table_size_to_drop=1), "<max_table_size_to_drop>"),
        (tags(system_profile="other"), "<system_profile>"),
        (tags(distributed_ddl=tags(profile="other")), "<profile> in <distributed_ddl>"),
        (tags(timezone="Mars/Olympus"), "<timezone>"),
        (tags(timezone="../../etc/passwd"), "<timezone>"),
        ('<timezone from_env="CHSIM_NOT_SET"/>', "CHSIM_NOT_SET"),
        ('<include from_zk="/more"/>', "from_zk"),
        ('<merge_tree incl="more"/>' + tags(include_from="/srv/absent.xml"), "/srv/absent.xml"),
        (tags(background_pool_size="many"), "background_pool_size"),
        (tags(merge_tree=tags(no_such_setting=1)), "<merge_tree>.*no_such_setting"),
        (tags(replicated_merge_tree=tags(table_readonly=1)), "<replicated_merge_tree>.*table_readonly"),
        (tags(default_profile="absent"), "profile absent is not in these files"),
        (profile(profile="absent"), "profile absent is not in these files"),
        (profile(implicit_transaction=1), "profile default.*implicit_transaction"),
        (profile(max_threads="many"), "profile default.*max_threads"),
        (profile(constraints=tags(max_threads=tags(disallowed=3))), "<disallowed> of max_threads"),
        (profile(constraints=tags(max_threads=tags(max="many"))), "profile default.*max_threads"),
        pytest.param(
            tags(profiles=tags(**{f"p{n}": tags(profile=f"p{n + 1}") for n in range(2000)})),
            "nested too deeply",
            id="a long chain of profiles",
        ),
        (tags(users=tags(default=tags(databases=tags(d=tags(t=tags(filter="a")))))), "<filter>"),
        (tags(remote_servers=tags(main=tags(allow_distributed_ddl_queries=0))), "allow_distributed_ddl_queries"),
        (tags(remote_servers=tags(main=tags(shard=tags(wieght=2)))), "<wieght> in shard 1"),
    ],
)
def test_what_cannot_be_applied_is_refused_by_name(read, text, message):
    with pytest.raises(BadArguments, match=message):
        read(TWO, text)


def test_switches_and_sizes_are_spelled_as_in_sql(read):
    table = tags(merge_tree=tags(max_bytes_to_merge_at_max_space_in_pool="10Gi", async_insert="false"))
    configured = read(TWO + table + profile(final="false", async_insert_max_data_size="2M")).configured
    assert configured.merge_tree == {"max_bytes_to_merge_at_max_space_in_pool": str(10 * 2**30), "async_insert": "0"}
    assert configured.profile.settings == {"final": "0", "async_insert_max_data_size": "2000000"}


@pytest.mark.parametrize(
    ("version", "window", "seconds"),
    [("23.8", "1000", "604800"), ("25.9.1", None, "604800"), ("25.10", None, None), ("", None, None)],
)
def test_compatibility_selects_table_defaults(read, version, window, seconds):
    defaults = read(TWO + profile(compatibility=version)).configured.merge_tree
    assert [defaults.get(f"replicated_deduplication_window{each}") for each in ("", "_seconds")] == [window, seconds]


def test_compatibility_lies_under_the_configuration_and_over_a_later_release(tmp_path):
    text = servers("n1") + tags(merge_tree=tags(replicated_deduplication_window_seconds=7))
    config = write(tmp_path, {"c.xml": text + profile(compatibility="22.8")})
    assert chosen_topology(None, None, config).configured.server == {"insert_keeper_max_retries": "0"}
    with CliCluster(config=config, clickhouse_version="25.8") as cluster:
        windows = "SELECT value FROM system.merge_tree_settings WHERE match(name, '^replicated_ded.*w(_seconds)?$')"
        assert cluster.sql(f"{windows} ORDER BY name") == [("1000",), ("7",)]
        create = "CREATE TABLE t (k UInt8, v UInt8, PROJECTION p (SELECT * ORDER BY v)) {} ORDER BY k"
        assert "ENGINE_REQUIRED" in http(cluster, create.format(""))
        assert http(cluster, create.format("ENGINE = ReplicatedReplacingMergeTree('/t', '{replica}')")) == ""
        assert [http(cluster, "INSERT INTO t VALUES (1, 1)") for _ in range(2)] == ["", ""]
        assert cluster.sql("SELECT count() FROM t") == [(1,)]


def test_default_macros_are_left_out_if_the_files_have_macros(read):
    assert read(TWO).macros_of("r2") == {"cluster": "main", "layer": "01", "shard": "01"}
    assert read(TWO + macros(replica="n1")).macros_of("r2") == {"shard": "01"}
    assert read(TWO, macros(replica="n1"), macros(replica="n2", layer=2)).macros_of("r2") == {"layer": "2"}


def test_a_restart_keeps_the_default_macros_that_tables_may_use(tmp_path, read):
    folder = ClusterFolder(tmp_path / "cluster")
    folder.root.mkdir()
    known = read(TWO)
    folder.write_settings(Settings(2, 6.0, 0, layout=known.record()))
    read(TWO + macros(replica="n1"))
    restarted = Cluster(folder)._topology_for(None, None, tmp_path / "0.xml", ConfiguredNames())
    assert restarted.macros_of("r1") == known.macros_of("r1")


def test_replicas_with_one_name_are_refused(read):
    with pytest.raises(BadArguments, match=r"n1:9000 and n2:9000 .* REPLICA_ALREADY_EXISTS for x"):
        read(TWO, *(macros(shard=1, replica="x") + tags(interserver_http_host=each) for each in ("n1", "n2")))


async def test_another_macro_can_distinguish_replicas_with_one_name(read, cluster):
    await cluster.start_shards(read(TWO, *(macros(shard=1, replica="x", layer=each) for each in ("n1", "n2"))))
    create = "CREATE TABLE {} (k UInt8) ENGINE = ReplicatedMergeTree({}) ORDER BY k".format
    await cluster.sql(create("a", "'/{layer}-{shard}/a', '{replica}'"))
    await cluster.sql(create("b", "'/{shard}/b', '{layer}-{replica}'"))
    assert await cluster.sql("SELECT total_replicas FROM system.replicas ORDER BY table", "r2") == [(1,), (2,)]
    with pytest.raises(ReplicaAlreadyExists, match=r"n1:9000 and n2:9000 .* /1/c/replicas/x"):
        await cluster.sql(create("c", "'/{shard}/c', '{replica}'"))
    with pytest.raises(NotImplementedInModel, match=r"n1:9000 and n2:9000 .* /x/d, but"):
        await cluster.sql(create("d", "'/{replica}/d', '{layer}'"))


@pytest.mark.parametrize("second_shard", [1, 2])
async def test_replicas_with_one_name_collide_across_shards(read, cluster, second_shard):
    first, second = macros(shard=1, replica="x", layer="n1"), macros(shard=second_shard, replica="x", layer="n2")
    await cluster.start_shards(read(servers("n1", "n2"), first, second))
    create = "CREATE TABLE {} (k UInt8) ENGINE = ReplicatedMergeTree('{}', '{{replica}}') ORDER BY k".format
    await cluster.sql(create("a", "/{layer}/{shard}/a"))
    with pytest.raises(ReplicaAlreadyExists, match="n1:9000 and n2:9000"):
        await cluster.sql(create("b", "/{shard}/b" if second_shard == 1 else "/b"))


def test_a_refused_element_can_be_removed(read):
    assert read(TWO + tags(unknown=1), '<unknown remove="1"/>').configured == Configured()


def test_servers_with_different_settings_are_refused(read):
    files = [TWO + macros(replica=f"n{n}") + tags(merge_tree=tags(old_parts_lifetime=n)) for n in (1, 2)]
    with pytest.raises(BadArguments, match="differ in old_parts_lifetime"):
        read(*files)
    assert read(files[0], macros(replica="n2")).configured.merge_tree == {"old_parts_lifetime": "1"}


def test_a_restart_takes_new_settings_but_keeps_the_time_zone(tmp_path, read):
    folder = ClusterFolder(tmp_path / "cluster")
    folder.root.mkdir()
    folder.write_settings(Settings(2, 6.0, 0, layout=read(TWO + profile(max_threads=1)).record()))
    cluster, path = Cluster(folder), tmp_path / "0.xml"
    assert cluster._topology_for(None, None, (), ConfiguredNames()).configured.profile.settings == {
        "max_threads": "1"
    }
    changed = read(TWO + profile(max_threads=2))
    settings = cluster._settings_for(cluster._topology_for(None, None, path, ConfiguredNames()), None, None, None)
    (layout,) = (each for each in container_plan(settings, "r2").command if each.startswith("--layout="))
    assert Topology.from_record(json.loads(layout.partition("=")[2])) == changed
    read(TWO + tags(timezone="Asia/Tokyo"))
    with pytest.raises(ClusterError, match="with the timezone UTC"):
        cluster.up(config=path)


PRODUCTION = {
    "config.xml": servers("n1", "n2")
    + macros(shard="01", replica="n1", rack="7")
    + tags(
        timezone="Asia/Tokyo",
        default_replica_path="/tables/{shard}/{database}/{table}",
        merge_tree=tags(
            replicated_deduplication_window=5, non_replicated_deduplication_window=9, allow_nullable_key=1
        ),
        replicated_merge_tree=tags(replicated_deduplication_window=0),
    ),
    "users.xml": tags(
        profiles=tags(
            default=tags(
                join_use_nulls=1,
                async_insert=0,
                constraints=tags(join_use_nulls="<readonly/>", max_threads=tags(min=2, max=4)),
            ),
            loading=tags(insert_deduplicate=0, deduplicate_insert="disable"),
            odd=tags(implicit_transaction=1),
            etl=tags(profile="loading", max_block_size=7, constraints=tags(max_block_size=tags(max=9))),
            wide=tags(max_threads=5),
        ),
        users=tags(loader=tags(profile="loading"), odd=tags(profile="odd")),
    ),
}


def http(cluster, sql, **parameters):
    url = f"{cluster.url}/?{urllib.parse.urlencode(parameters)}"
    try:
        with urllib.request.urlopen(url, sql.encode()) as response:
            return response.read().decode().strip()
    except urllib.error.HTTPError as error:
        with error:
            return error.read().decode()


class TestAConfiguredCluster:
    @pytest.fixture(scope="class")
    @staticmethod
    def cluster(tmp_path_factory):
        with CliCluster(config=write(tmp_path_factory.mktemp("config"), PRODUCTION)[0]) as cluster:
            yield cluster

    def test_table_settings_are_defaults(self, cluster):
        def rows_after_a_retry(table, value):
            for _ in range(2):
                cluster.sql(f"INSERT INTO {table} VALUES ({value})")
            return cluster.sql(f"SELECT count() FROM {table} WHERE k = {value}")[0][0]

        cluster.sql("CREATE TABLE shared (k Nullable(UInt8)) ENGINE = ReplicatedMergeTree ORDER BY k")
        cluster.sql("CREATE TABLE own (k UInt8) ENGINE = MergeTree ORDER BY k")
        assert (rows_after_a_retry("shared", 1), rows_after_a_retry("own", 1)) == (2, 1)
        cluster.sql("ALTER TABLE shared MODIFY SETTING replicated_deduplication_window = 10")
        assert rows_after_a_retry("shared", 2) == 1
        cluster.sql("ALTER TABLE shared RESET SETTING replicated_deduplication_window")
        assert rows_after_a_retry("shared", 3) == 2
        assert "window" not in cluster.sql("SHOW CREATE TABLE shared")[0][0]
        path = cluster.sql("SELECT zookeeper_path FROM system.replicas WHERE table = 'shared'", "r2")
        assert path == [("/tables/02/default/shared",)]
        shown = (
            "SELECT value, changed FROM system.{}merge_tree_settings WHERE name = 'replicated_deduplication_window'"
        )
        assert [cluster.sql(shown.format(each)) for each in ("", "replicated_")] == [[("5", 1)], [("0", 1)]]

    def test_partitions_defaults_and_input_use_the_time_zone(self, cluster):
        cluster.sql(
            "CREATE TABLE times (t DateTime, d Date DEFAULT toDate(t), h UInt8 DEFAULT toHour(t)) "
            "ENGINE = MergeTree PARTITION BY toYYYYMMDD(t) ORDER BY t"
        )
        assert http(cluster, "INSERT INTO times (t) VALUES ('2025-01-01 03:00:00')") == ""
        assert cluster.sql("SELECT toUInt32(t), d, h, _partition_id, timezone() FROM times") == [
            (1735668000, datetime.date(2025, 1, 1), 3, "20250101", "Asia/Tokyo")
        ]

    def test_a_process_has_one_time_zone_at_a_time(self, cluster):
        with pytest.raises(BadArguments, match="open cluster with the timezone Asia/Tokyo"):
            CliCluster(1)

    def test_the_profile_applies_to_queries_and_refreshes(self, cluster):
        join = "SELECT b.y FROM (SELECT 1 AS x) AS a LEFT JOIN (SELECT 2 AS y) AS b ON a.x = b.y"
        assert (cluster.sql(join), http(cluster, join)) == ([(None,)], r"\N")
        cluster.sql(f"CREATE MATERIALIZED VIEW v REFRESH EVERY 1 YEAR (y Nullable(UInt8)) ENGINE = Memory AS {join}")
        assert cluster.sql("SYSTEM WAIT VIEW v; SELECT y FROM v") == [(None,)]

    def test_a_profile_can_be_selected(self, cluster):
        shown = "SELECT getSetting('insert_deduplicate'), getSetting('max_block_size')"
        assert cluster.sql(f"SET profile = 'etl'; SET profile = 'default'; {shown}") == [(False, 7)]
        assert http(cluster, shown, profile="etl", max_block_size=8) == "false\t8"
        assert http(cluster, f"{shown} SETTINGS max_block_size = 8, profile = 'etl'") == "false\t7"
        assert "THERE_IS_NO_PROFILE" in http(cluster, "SET profile = 'absent'")
        assert "implicit_transaction" in http(cluster, "SELECT 1", profile="odd")
        assert "NOT_IMPLEMENTED" in http(cluster, "SELECT * FROM (SELECT 1 SETTINGS profile = 'etl')")

    @pytest.mark.parametrize(
        "sql",
        [
            "CREATE TABLE m (k UInt8) ENGINE = ReplicatedMergeTree('/{layer}/m', '{replica}') ORDER BY k",
            "CREATE TABLE m ON CLUSTER '{cluster}' (k UInt8) ENGINE = Memory",
        ],
    )
    def test_a_macro_that_the_files_lack_is_missing(self, cluster, sql):
        assert "No macro" in http(cluster, sql)

    def test_each_user_has_a_profile(self, cluster):
        setting = "SELECT getSetting('insert_deduplicate'), getSetting('join_use_nulls')"
        assert [http(cluster, setting, user=each) for each in ("loader", "other")] == ["false\ttrue", "true\ttrue"]
        assert "implicit_transaction" in http(cluster, "SELECT 1", user="odd")

    @pytest.mark.parametrize(
        "sql",
        [
            "SET join_use_nulls = 0",
            "SET join_use_nulls = DEFAULT",
            "SET profile = 'wide'",
            "SET profile = 'etl'; SET max_block_size = 10",
            "SELECT 1 SETTINGS max_threads = 5",
            "SELECT * FROM (SELECT 1 SETTINGS max_threads = 1)",
            "INSERT INTO absent SETTINGS join_use_nulls = 0 VALUES (1)",
        ],
    )
    def test_constraints_are_enforced(self, cluster, sql):
        with pytest.raises(ClickHouseError) as raised:
            cluster.sql(sql)
        assert raised.value.name == "SETTING_CONSTRAINT_VIOLATION"

    def test_constraints_allow_the_rest_and_are_listed(self, cluster):
        assert http(cluster, "SELECT 1", join_use_nulls="true", max_threads=4) == "1"
        assert "SETTING_CONSTRAINT_VIOLATION" in http(cluster, "SELECT 1", max_threads=5)
        listed = "SELECT readonly, min, max FROM system.settings WHERE name IN ('join_use_nulls', 'max_threads')"
        assert cluster.sql(f"{listed} ORDER BY name") == [(1, None, None), (0, "2", "4")]

    def test_one_servers_macro_never_decides_which_servers_are_replicas(self, cluster):
        create = "CREATE TABLE placed (k UInt8) ENGINE = ReplicatedMergeTree({}) ORDER BY k"
        for sql in (
            create.format("'/{rack}/t', '{replica}'"),
            create.format("'/{shard}/t', '{rack}'"),
            "SELECT getMacro('rack')",
        ):
            with pytest.raises(ClickHouseError, match=r"macro rack of one server only.*--macro rack="):
                cluster.sql(sql, "r2")
        cluster.sql(create.format("'/{rack}/{shard}/t', '{replica}'"))
        assert cluster.sql("SELECT zookeeper_path FROM system.replicas WHERE table = 'placed'", "r2") == [
            ("/7/02/t",)
        ]


@pytest.mark.slow
def test_the_next_cluster_has_its_own_time_zone(tmp_path):
    schema = "CREATE TABLE t (t DateTime, late UInt8 DEFAULT t > '1970-01-02 00:00:00') ENGINE = MergeTree ORDER BY t"
    found = []
    for zone in ("Asia/Tokyo", "Etc/UTC"):
        with CliCluster(config=write(tmp_path, {"c.xml": servers("n1") + tags(timezone=zone)})) as cluster:
            found += cluster.sql(f"{schema}; INSERT INTO t (t) VALUES (86000); SELECT late, toHour(t) FROM t")
    assert found == [(1, 8), (0, 23)]

"""The SQL engine stores definitions in files, so it cannot hold both `t` and `T` where the disk ignores case."""

import pytest

from clickhouse_sim.sql.query.mirror.cache import MIRRORS
from replica.definition.sql_engine.engine import ENGINE
from tests.support.cli_cluster import CliCluster

pytestmark = pytest.mark.slow

TABLES = {"default.t": 1, "default.T": 2, "d.t": 3, "D.t": 4, "Default.t": 5}


def test_the_engine_never_holds_names_that_differ_only_in_case(monkeypatch):
    MIRRORS.stop_engines()
    process = ENGINE.start()
    monkeypatch.setattr(process, "ignores_case", True)
    with CliCluster(replicas=1) as cluster:
        cluster.sql("CREATE DATABASE d; CREATE DATABASE D; CREATE DATABASE Default")
        for name, value in TABLES.items():
            cluster.sql(f"CREATE TABLE {name} (n UInt8) ENGINE = MergeTree ORDER BY n")
            cluster.sql(f"INSERT INTO {name} VALUES ({value})")
        for names in (*([name] for name in TABLES), list(TABLES), list(reversed(TABLES))):
            select = ", ".join(f"(SELECT max(n) FROM {name})" for name in names)
            assert cluster.sql(f"SELECT {select}") == [tuple(TABLES[name] for name in names)]
            files = [str(path).lower() for path in process.scratch.glob("data/metadata/*.sql")]
            files += [str(path).lower() for path in process.scratch.glob("data/store/*/*/*.sql")]
            assert len(files) == len(set(files))

"""Passwords, server limits, and servers that stop."""

import clickhouse_connect
import pytest

from tests.support.http_cluster import http_cluster, wait_until

pytestmark = pytest.mark.slow

HOSTS = "SELECT count() FROM clusterAllReplicas(c, system.macros) WHERE macro = 'replica'"


def test_a_password_and_a_memory_limit(tmp_path):
    limit = "--setting=sql_engine_max_memory_mib=1000"
    with http_cluster(tmp_path, limit, CHSIM_SECRET="p:w", CHSIM_USER="app") as (_, r1, _):
        assert r1.sql(method="GET", path="/ping") == "Ok."
        assert r1.outcome("SELECT 1") == r1.outcome(method="GET", path="/replicas_status", verbose=1) == (401, 194)
        assert r1.outcome("SELECT 1", user="app") == r1.outcome("SELECT 1", password="p:w") == (403, 516)
        assert r1.sql("SELECT getSetting('max_memory_usage') / 1048576", user="app", password="p:w") == "1000"
        assert r1.sql(HOSTS, headers={"X-ClickHouse-User": "app", "X-ClickHouse-Key": "p:w"}) == "2"
        assert clickhouse_connect.get_client(dsn=r1.url, username="app", password="p:w").command("SELECT 1") == 1


def test_servers_that_stop(tmp_path):
    with http_cluster(tmp_path, "--setting=insert_keeper_max_retries=0") as (chsim, r1, r2):
        table = r1.create()
        r1.sql("CREATE TABLE own (k UInt8) ENGINE = MergeTree ORDER BY k")
        assert r2.sql("EXISTS own") == "0"
        chsim.run("kill", "r2")
        assert r1.sql(HOSTS, skip_unavailable_shards=1) == "1"
        assert b"r2" in r1.request("CREATE DATABASE d ON CLUSTER c SETTINGS distributed_ddl_task_timeout = 1").data
        chsim.run("start", "r2", "--no-wait")
        assert r1.sql(HOSTS) == r2.sql(HOSTS) == "2"  # r2 has its old URL
        chsim.run("kill", "coordinator")
        wait_until(lambda: r1.sql("SELECT is_readonly FROM system.replicas") == "1")
        assert r1.outcome(f"INSERT INTO {table} VALUES (1, '')") == (500, 242)

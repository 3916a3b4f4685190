"""Comparing system.parts with the znodes of running ClickHouse 18.16 servers."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.conformance.clickhouse_18.test_inspector import Table, servers  # noqa: F401 - the fixture

pytestmark = pytest.mark.real


def test_inserts_and_drops_between_the_reads_are_no_difference(servers):  # noqa: F811
    table = Table(servers, "churn")

    def load():
        for key in range(300):
            table.insert(key, servers[1 + key % 2])
            if key % 5 == 4:
                table.r1.query("ALTER TABLE churn DROP PARTITION ID 'all'")

    with ThreadPoolExecutor() as pool:
        loading = pool.submit(load)
        while not loading.done():
            assert table.run("check") == []
        loading.result()

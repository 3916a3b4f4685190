"""A semicolon that touches the name of an INSERT's format is refused, and any later one is data."""

from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from clickhouse_sim.testing import ThrowawayCluster
from tests.support.clickhouse_26 import replicas, require_reference

pytestmark = pytest.mark.slow

ENDINGS = ("CSV;", "CSV; SELECT 1", "CSV;\nabc", "TSV; -- c", "JSONEachRow;", "CSV ; SELECT 1", "CSV\n; SELECT 1")


def outcomes(url):
    urlopen(url, b"CREATE TABLE t (s String) ENGINE = Memory")
    for ending in ENDINGS:
        urlopen(url, b"TRUNCATE t")
        try:
            urlopen(url, f"INSERT INTO t FORMAT {ending}".encode())
            yield ending, urlopen(url, b"SELECT * FROM t").read()
        except HTTPError as error:
            yield ending, error.headers["X-ClickHouse-Exception-Code"]


def test_the_same_rows_and_errors(tmp_path):
    require_reference()
    with replicas(tmp_path, count=1) as (reference,), ThrowawayCluster(1) as model:
        assert dict(outcomes(model.url)) == dict(outcomes(f"http://127.0.0.1:{reference.http_port}"))

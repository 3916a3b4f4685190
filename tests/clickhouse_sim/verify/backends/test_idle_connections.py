"""Verify adds no failure of its own to a program that keeps a connection open."""

import pytest

from tests.clickhouse_sim.verify.programs import PASSED, finding

pytestmark = pytest.mark.slow


def test_an_idle_connection_outlasts_a_run(verify):
    program = """
from http.client import HTTPConnection
connection = HTTPConnection(os.environ["CLICKHOUSE_HOST"], os.environ["CLICKHOUSE_PORT"])
connection.request("GET", "/ping")
assert connection.getresponse().headers["Keep-Alive"].startswith("timeout=86400,")
retry(EVENTS)
"""
    assert finding(verify("--faults lost-response", program)) == PASSED

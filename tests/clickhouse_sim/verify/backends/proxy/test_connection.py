"""The queries that verify itself sends to a server."""

import pytest

from clickhouse_sim.verify.reading.connection import in_thread


def test_a_programming_error_in_a_background_query_reaches_its_caller():
    with pytest.raises(ZeroDivisionError):
        in_thread(lambda: 1 / 0).result(timeout=30)

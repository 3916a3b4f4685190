"""What SYSTEM SYNC REPLICA … LIGHTWEIGHT FROM waits for."""

import pytest

from replica.api.errors import BadArguments, TimeoutExceeded


async def test_it_waits_only_for_the_named_replicas_and_for_dropped_ones(cluster):
    await cluster.start("r1", "r2", "r3")
    await cluster.sql("CREATE TABLE t (k UInt8) ENGINE = ReplicatedMergeTree ORDER BY k")
    await cluster.sql("SYSTEM STOP FETCHES t", "r1")
    await cluster.sql("INSERT INTO t VALUES (1)", "r2")
    await cluster.sql("SYSTEM SYNC REPLICA t LIGHTWEIGHT FROM 'r3'", "r1")
    with pytest.raises(TimeoutExceeded):
        await cluster.sql("SET receive_timeout = 5; SYSTEM SYNC REPLICA t LIGHTWEIGHT FROM 'r2', 'r3'", "r1")

    await cluster.sql("DROP TABLE t SYNC", "r2")
    with pytest.raises(TimeoutExceeded):
        await cluster.sql("SET receive_timeout = 5; SYSTEM SYNC REPLICA t LIGHTWEIGHT FROM 'r3'", "r1")
    with pytest.raises(BadArguments, match="Its replicas are r1, r3"):
        await cluster.sql("SYSTEM SYNC REPLICA t LIGHTWEIGHT FROM 'r2'", "r1")

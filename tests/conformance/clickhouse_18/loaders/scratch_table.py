"""Each attempt fills a scratch table with a new name, swaps it in and drops it. events is always right."""

import uuid

from ch import insert, retry, rows, run


def load():
    scratch = "tmp_" + uuid.uuid4().hex[:8]
    run(f"CREATE TABLE {scratch} ON CLUSTER default AS events ENGINE = ReplicatedMergeTree ORDER BY id")
    insert(scratch, rows(1, 2, 3))
    run(f"ALTER TABLE events REPLACE PARTITION tuple() FROM {scratch}")
    run(f"DROP TABLE {scratch} ON CLUSTER default")


retry(load)

"""Exactly once: a row's id decides its shard, and the shards have the rows before the insert returns."""

from common import BATCHES, insert, sql

sql("""
    CREATE TABLE IF NOT EXISTS events ON CLUSTER default AS events_local
    ENGINE = Distributed(default, default, events_local, id)
""")
for batch in BATCHES:
    while error := insert(batch, distributed_foreground_insert=1):
        print("retrying after", error)

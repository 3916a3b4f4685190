"""Duplicates rows: rand() sends a retry to other shards, and each shard deduplicates by itself.

chsim verify --shards 2 --schema sharded.sql -- python random_shard.py
"""

from common import BATCHES, insert, sql

sql("""
    CREATE TABLE IF NOT EXISTS events ON CLUSTER default AS events_local
    ENGINE = Distributed(default, default, events_local, rand())
""")
for batch in BATCHES:
    while error := insert(batch):
        print("retrying after", error)

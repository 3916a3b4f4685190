"""The overview's lists of shards, send queues and part moves."""

from __future__ import annotations

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.model.shards import sharded_tables
from clickhouse_sim.inspector.sources.snapshot import Row

_QUEUE_COLUMNS = ("is_blocked", "error_count", "data_files", "broken_data_files")


def shard_lists(diagnosis: Diagnosis) -> Row:
    queues = sorted(diagnosis.send_queues, key=lambda each: (-each.row["broken_data_files"], -each.row["data_files"]))
    return {
        "shards": [
            {"name": name, "shards": [{"path": s.path, "replicas": [r.name for r in s.replicas]} for s in shards]}
            for name, shards in sharded_tables(diagnosis.tables).items()
        ],
        "send_queues": [
            {"server": each.server, "table": ".".join(each.table_name), "destination": each.destination}
            | {column: each.row[column] for column in _QUEUE_COLUMNS}
            for each in queues
        ],
        "part_moves": [
            {"path": each.table.path, "table": each.table.name, "task": each.task, "part": str(each.move.part_name)}
            | {"to_shard": each.move.to_shard, "state": each.move.state, "rollback": each.move.rollback}
            for each in diagnosis.moves
            if each.move
        ],
    }

"""The steps that keep rows out of tables while they are rebuilt or restored."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from clickhouse_sim.inspector.model.shards import SendQueue


def while_paused(pause: Step, queues: Iterable[SendQueue], steps: Sequence[Step]) -> list[Step]:
    """Return the steps between `pause` and its end. A send queue needs no client to go on, so it is stopped too."""
    sending = (queue for queue in queues if queue.row["data_files"] and not queue.row["is_blocked"])
    places = sorted({(queue.server, queue.table_name) for queue in sending})
    return [
        pause,
        *(Step(Type.STOP_ACTION, host, name, "DISTRIBUTED SENDS") for host, name in places),
        *steps,
        *(Step(Type.START_DISTRIBUTED_SENDS, host, name) for host, name in places),
        Step(Type.RESUME_INSERTS, pause.replica),
    ]

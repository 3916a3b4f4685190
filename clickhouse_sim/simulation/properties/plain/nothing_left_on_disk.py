"""After cleanup, the table's folder has no temporary or outdated files, including those left by a crash."""

from __future__ import annotations

from collections.abc import Collection

from clickhouse_sim.simulation.properties.broken import INVARIANTS
from clickhouse_sim.simulation.properties.plain.parts_model import PartsModel
from clickhouse_sim.simulation.world.disk_image import DiskImage
from replica.storage.parts.file_names import ATTACHING_PREFIX, DELETING_PREFIX, DETACHED
from replica.storage.parts.local_log_files import TORN_FOLDER

NAME = INVARIANTS.add("no leftover part directories")
_LOGS = "deduplication_logs"


def left_over(image: DiskImage, folder: str, reference: PartsModel, stranded: Collection[str] = ()) -> list[str]:
    """Return the names that are not active parts, detached parts, log files or copies of torn log records.

    `stranded` are the directories in `detached/` that a crash has left there, which ClickHouse keeps too.
    """
    counting = set(map(str, reference.active()))
    left = [name for name in image.names(folder) if name not in (*counting, DETACHED, _LOGS, TORN_FOLDER)]
    if image.exists(f"{folder}/{DETACHED}"):
        busy = (ATTACHING_PREFIX, DELETING_PREFIX)
        names = [name for name in reference.detached() if name not in stranded]
        left += [f"{DETACHED}/{name}" for name in names if name.startswith(busy)]
    if image.exists(f"{folder}/{_LOGS}"):
        left += [f"{_LOGS}/{name}" for name in image.names(f"{folder}/{_LOGS}") if not name.endswith(".txt")]
    return left

"""Consumer: fixed offset ranges, token = topic/partition/range, commit after the insert. Never exits."""

import os
import pathlib
import time
from datetime import datetime, timedelta

from clickhouse_driver import Client
from tenacity import retry, stop_after_attempt, wait_exponential

TOPIC = [(datetime(2026, 1, 31, 21) + timedelta(hours=n), 100 + n % 4, f"/p/{n}", 0, n) for n in range(9)]
committed = pathlib.Path(os.environ["CHSIM_STATE_DIR"], "offset")
client = Client(os.environ["CLICKHOUSE_HOST"], port=int(os.environ["CLICKHOUSE_NATIVE_PORT"]))


@retry(stop=stop_after_attempt(5), wait=wait_exponential(multiplier=0.5, max=10), reraise=True)
def write(batch):
    client.execute(
        "INSERT INTO page_views (event_time, user_id, url, kafka_partition, kafka_offset) VALUES",
        batch,
        settings={"insert_deduplication_token": f"views-0-{batch[0][4]}-{batch[-1][4]}"},
    )


offset = int(committed.read_text()) if committed.exists() else 0
while True:
    batch = TOPIC[offset : offset + 4]
    if not batch:
        time.sleep(1)
        continue
    write(batch)
    offset += len(batch)
    committed.with_suffix(".tmp").write_text(str(offset))
    committed.with_suffix(".tmp").replace(committed)

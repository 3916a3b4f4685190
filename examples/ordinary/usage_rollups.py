"""Metering with daily rollups: batches go out concurrently, and each keeps its token through all attempts."""

import asyncio
import json
import os
import uuid
from datetime import UTC, datetime
from pathlib import Path

import backoff
import clickhouse_connect

patient = backoff.on_exception(backoff.expo, Exception, factor=0.5, max_value=8, max_time=90)


async def main():
    client = await patient(clickhouse_connect.get_async_client)(
        dsn=os.environ["CLICKHOUSE_URL"],
        database="metering",
        settings={"deduplicate_blocks_in_dependent_materialized_views": 1, "async_insert": 0},
    )
    events = [json.loads(line) for line in (Path(__file__).parent / "data/usage.jsonl").read_text().splitlines()]
    rows = [
        [
            datetime.fromisoformat(e["at"]).replace(tzinfo=UTC),
            e["id"],
            e["kind"],
            e["tenant"],
            e["value"],
            e["attrs"],
        ]
        for e in events
    ]
    slots = asyncio.Semaphore(2)

    @patient
    async def send(batch, token):
        async with slots:
            await client.insert(
                "raw",
                batch,
                column_names=["at", "event_key", "kind", "tenant", "value", "attrs"],
                settings={"insert_deduplication_token": token},
            )

    try:
        await asyncio.gather(*(send(rows[i : i + 2], str(uuid.uuid4())) for i in range(0, len(rows), 2)))
    finally:
        await client.close()


asyncio.run(main())

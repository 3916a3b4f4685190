"""Scheduled task on one server: rebuild a staging table, then swap its months in. The scheduler retries the task."""

import os

import clickhouse_connect
import pandas as pd

frame = pd.DataFrame(
    {
        "day": pd.to_datetime(["2026-01-30", "2026-01-31", "2026-01-31", "2026-02-01", "2026-02-02", "2026-02-02"]),
        "order_id": range(1, 7),
        "amount": [10.5, 20.0, 7.25, 99.0, 5.0, 12.0],
    }
)
client = clickhouse_connect.get_client(dsn=os.environ["CLICKHOUSE_URL"])
client.command("DROP TABLE IF EXISTS sales_staging")
client.command("CREATE TABLE sales_staging AS sales")
client.insert_df("sales_staging", frame)
staged = client.command("SELECT count() FROM sales_staging")
if staged != len(frame):
    raise SystemExit(f"staged {staged} of {len(frame)} rows")
for month in sorted(frame.day.dt.strftime("%Y%m").unique()):
    client.command(f"ALTER TABLE sales REPLACE PARTITION {month} FROM sales_staging")
client.command("DROP TABLE sales_staging")

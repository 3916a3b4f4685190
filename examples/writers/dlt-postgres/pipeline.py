"""Append the new rows of a PostgreSQL table with dlt's incremental cursor."""

import os

import dlt
from dlt.sources.sql_database import sql_table

clickhouse = dlt.destinations.clickhouse(
    credentials={
        "host": os.environ["CLICKHOUSE_HOST"],
        "port": int(os.environ["CLICKHOUSE_NATIVE_PORT"]),
        "http_port": int(os.environ["CLICKHOUSE_PORT"]),
        "password": "",
        "secure": 0,
    },
)
pipeline = dlt.pipeline("shop", os.environ["CHSIM_STATE_DIR"], destination=clickhouse, dataset_name="shop")
items = sql_table(
    os.environ["WRITER_SOURCE"],
    table="items",
    schema=os.environ["CHSIM_RUN_ID"],
    incremental=dlt.sources.incremental("updated"),
)
if pipeline.has_pending_data:
    pipeline.run()  # a call that finishes an interrupted load extracts nothing, so the new rows need another
pipeline.run(items, write_disposition="append")

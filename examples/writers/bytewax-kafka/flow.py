"""Copy a Kafka topic to its end with Bytewax, which keeps the offsets in its recovery directory."""

import json
import os

import bytewax.operators as op
import pyarrow as pa
from bytewax.clickhouse import operators as clickhouse
from bytewax.connectors.kafka import KafkaSource
from bytewax.dataflow import Dataflow

source = KafkaSource(
    [os.environ["WRITER_SOURCE"]],
    [os.environ["CHSIM_RUN_ID"]],
    tail=False,
    add_config={"enable.metrics.push": "false"},
)
flow = Dataflow("shop")
messages = op.input("read", flow, source)
rows = op.map("parse", messages, lambda message: ("all", json.loads(message.value)))
clickhouse.output(
    "write",
    rows,
    pa_schema=pa.schema([("id", pa.int64()), ("name", pa.string())]),
    table_name="items",
    ch_schema="id Int64, name String",
    order_by="id",
    host=os.environ["CLICKHOUSE_HOST"],
    port=int(os.environ["CLICKHOUSE_PORT"]),
    username="default",
    password="",
)

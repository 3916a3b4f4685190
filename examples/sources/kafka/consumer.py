"""Copy a Kafka topic to ClickHouse. Offsets are committed only after their rows are stored."""

import json
import os
import signal
import sys
import time
from contextlib import closing

import clickhouse_connect
from clickhouse_connect.driver.exceptions import ClickHouseError
from confluent_kafka import Consumer

SESSION_MS = int(os.environ.get("KAFKA_SESSION_MS", "45000"))
CONFIG = {
    "bootstrap.servers": os.environ["KAFKA_BROKERS"],
    "group.id": os.environ["GROUP"],
    "auto.offset.reset": "earliest",
    "enable.auto.commit": False,
    "enable.metrics.push": False,
    "session.timeout.ms": SESSION_MS,
    "heartbeat.interval.ms": min(3000, SESSION_MS // 3),
}
clickhouse = clickhouse_connect.get_client(dsn=os.environ["CLICKHOUSE_URL"], autogenerate_session_id=False)


def store(events):
    rows = [(event["id"], event["name"]) for event in events]
    while True:
        try:
            return clickhouse.insert("events", rows, ["id", "name"], column_type_names=["UInt64", "String"])
        except ClickHouseError as error:
            print(f"Retrying the insert: {error}", file=sys.stderr)
            time.sleep(0.5)


signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # closing the consumer releases its partitions at once
with closing(Consumer(CONFIG)) as consumer:
    consumer.subscribe([os.environ["TOPIC"]])
    while True:
        if messages := [message for message in consumer.consume(4, timeout=0.5) if not message.error()]:
            store([json.loads(message.value()) for message in messages])
            consumer.commit(asynchronous=False)

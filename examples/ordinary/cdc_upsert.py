"""CDC sink: every change is a row versioned by its LSN; a delete is a marker row."""

import os
from datetime import datetime

import clickhouse_connect
from clickhouse_connect.driver.exceptions import ClickHouseError
from tenacity import retry, retry_if_exception_type, stop_after_attempt, wait_exponential

JAN, FEB = datetime(2026, 1, 10), datetime(2026, 2, 3)
TRANSACTIONS = [
    [
        ("c", 10, 1, "a@example.com", "free", JAN),
        ("c", 11, 2, "b@example.com", "free", JAN),
        ("c", 12, 3, "c@example.com", "pro", FEB),
    ],
    [("u", 20, 1, "a@example.com", "pro", JAN), ("c", 21, 4, "d@example.com", "free", FEB)],
    [("d", 30, 2, "b@example.com", "free", JAN), ("u", 31, 3, "c@example.com", "team", FEB)],
]
client = clickhouse_connect.get_client(dsn=os.environ["CLICKHOUSE_URL"])


@retry(
    retry=retry_if_exception_type(ClickHouseError),
    stop=stop_after_attempt(5),
    wait=wait_exponential(multiplier=0.5, max=10),
    reraise=True,
)
def apply(changes):
    rows = [(id_, email, plan, created, lsn, int(op == "d")) for op, lsn, id_, email, plan, created in changes]
    client.insert("customers", rows, column_names=["id", "email", "plan", "created_at", "lsn", "is_deleted"])


for changes in TRANSACTIONS:
    apply(changes)

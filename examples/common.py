"""The input of the example loaders, and a minimal ClickHouse client."""

import json
import os
import time
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import urlopen

EVENTS = [{"id": number, "name": f"event {number}"} for number in range(1, 7)]
BATCHES = [EVENTS[start : start + 2] for start in range(0, len(EVENTS), 2)]


def insert(rows: list[dict], table: str = "events", **settings: object) -> str | None:
    """Insert rows into a table. Return None on success, and otherwise the error."""
    parameters = urlencode({"query": f"INSERT INTO {table} FORMAT JSONEachRow", **settings})
    try:
        urlopen(f"{os.environ['CLICKHOUSE_URL']}/?{parameters}", json.dumps(rows).encode(), timeout=2).close()
    except HTTPError as error:
        return error.read().decode()
    except OSError as error:
        return repr(error)
    return None


def sql(statement: str, **settings: object) -> str:
    """Send a statement until it succeeds, and return the response."""
    url = f"{os.environ['CLICKHOUSE_URL']}/?{urlencode(settings)}"
    while True:
        try:
            with urlopen(url, statement.encode(), timeout=300) as response:
                return response.read().decode()
        except OSError as error:
            print("retrying after", error.read().decode() if isinstance(error, HTTPError) else repr(error))
            time.sleep(0.05)

"""The input of the example loaders, and a minimal ClickHouse client."""

import json
import os
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import urlopen

EVENTS = [{"id": number, "name": f"event {number}"} for number in range(1, 7)]
BATCHES = [EVENTS[start : start + 2] for start in range(0, len(EVENTS), 2)]


def insert(rows: list[dict], **settings: object) -> str | None:
    """Insert rows into the table `events`. Return None on success, and otherwise the error."""
    parameters = urlencode({"query": "INSERT INTO events FORMAT JSONEachRow", **settings})
    try:
        urlopen(f"{os.environ['CLICKHOUSE_URL']}/?{parameters}", json.dumps(rows).encode(), timeout=2).close()
    except HTTPError as error:
        return error.read().decode()
    except OSError as error:
        return repr(error)
    return None

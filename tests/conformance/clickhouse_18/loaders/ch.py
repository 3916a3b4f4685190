"""A tiny HTTP client shared by the loaders in this folder."""

import json
import os
import re
import time
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from urllib.parse import urlencode, urlsplit


class Failed(Exception):
    """`code` is ClickHouse's error code, `status` the HTTP status; both are None after a network error."""

    def __init__(self, text, status=None):
        super().__init__(text)
        found = re.search(r"Code: (\d+)\.", text)
        self.code, self.status = int(found[1]) if found else None, status


def send(sql, rows=None, timeout=30, **settings):
    """Send one statement once. Return the status and the body, or raise Failed on a network error."""
    where = urlsplit(os.environ["CLICKHOUSE_URL"])
    body = "\n".join(json.dumps(row) for row in rows or [])
    connection = HTTPConnection(where.hostname, where.port, timeout=timeout)
    try:
        connection.request("POST", "/?" + urlencode({"query": sql, **settings}), body.encode())
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, HTTPException) as error:
        raise Failed(repr(error)) from None
    finally:
        connection.close()


def run(sql, rows=None, **settings):
    status, text = send(sql, rows, **settings)
    if status != 200 or "DB::Exception" in text:
        raise Failed(text, status)
    return text.strip()


def insert(table, rows, **settings):
    return run(f"INSERT INTO {table} FORMAT JSONEachRow", rows, **settings)


def retry(action, attempts=30):
    for left in reversed(range(attempts)):
        try:
            return action()
        except Failed:
            if not left:
                raise
            time.sleep(0.1)
    return None


def rows(*ids):
    return [{"id": n, "name": f"n{n}"} for n in ids]


def state(name):
    return Path(os.environ["CHSIM_STATE_DIR"], name)

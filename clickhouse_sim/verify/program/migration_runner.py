"""Send the statements of a JSON file in order, and exit at the first error. `--migration` runs this as its program.

It starts hundreds of times, so it imports only the standard library.
"""

import json
import os
import sys
from base64 import b64encode
from http.client import HTTPConnection, HTTPException


def apply(statements: list[str]) -> str:
    """Return the first error, or an empty string. One session keeps the effect of SET and USE."""
    account = f"{os.environ.get('CLICKHOUSE_USER', 'default')}:{os.environ.get('CLICKHOUSE_PASSWORD', '')}"
    headers = {"Authorization": f"Basic {b64encode(os.fsencode(account)).decode()}"}
    target = f"/?wait_end_of_query=1&session_id={os.urandom(8).hex()}"
    connection = HTTPConnection(os.environ["CLICKHOUSE_HOST"], int(os.environ["CLICKHOUSE_PORT"]))
    for number, statement in enumerate(statements, start=1):
        try:
            connection.request("POST", target, statement.encode(errors="surrogateescape"), headers)
            response = connection.getresponse()
            body = response.read().decode(errors="replace").strip()
        except (OSError, HTTPException) as problem:
            return f"Statement {number} of the file failed: {problem}"
        if response.status != 200:
            return f"Statement {number} of the file failed: {body}"
    return ""


if __name__ == "__main__":
    with open(sys.argv[1]) as file:
        sys.exit(apply(json.load(file)) or 0)

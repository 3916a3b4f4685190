"""Send the statements of a JSON file in order, and exit at the first error. `--migration` runs this as its program.

It starts many times, so it imports only the standard library. `recovery.py` chooses where it begins.
"""

import json
import os
import sys
from base64 import b64encode
from http.client import HTTPConnection, HTTPException
from urllib.parse import urlencode

FIRST_STEP = "CHSIM_FIRST_STEP"
RANDOM_DIGITS = 16  # of a query id, which ends with the number of its step


def apply(steps: list[tuple[str, bool]], first: int, database: str) -> str:
    """Return the first error, or an empty string. Each step is a statement, and whether it is a SET or USE.

    One session keeps the effect of those, and a start that begins later repeats them.
    """
    account = f"{os.environ.get('CLICKHOUSE_USER', 'default')}:{os.environ.get('CLICKHOUSE_PASSWORD', '')}"
    headers = {"Authorization": f"Basic {b64encode(os.fsencode(account)).decode()}"}
    session = os.urandom(RANDOM_DIGITS // 2).hex()
    parameters = {"wait_end_of_query": "1", "session_id": session}
    if database:
        parameters["database"] = database
    connection = HTTPConnection(os.environ["CLICKHOUSE_HOST"], int(os.environ["CLICKHOUSE_PORT"]))
    for number, (statement, changes_session) in enumerate(steps):
        if number < first and not changes_session:
            continue
        target = f"/?{urlencode({**parameters, 'query_id': f'{session}{number}'})}"
        try:
            connection.request("POST", target, statement.encode(errors="surrogateescape"), headers)
            response = connection.getresponse()
            body = response.read().decode(errors="replace").strip()
        except (OSError, HTTPException) as problem:
            return f"Statement {number + 1} failed: {problem}"
        if response.status != 200:
            return f"Statement {number + 1} failed: {body}"
        if statement[:3].upper() == "USE":
            parameters.pop("database", None)
    return ""


if __name__ == "__main__":
    with open(sys.argv[1]) as file:
        sys.exit(apply(json.load(file), int(os.environ.get(FIRST_STEP, "0")), sys.argv[2]) or 0)

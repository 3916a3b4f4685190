"""Hide the credentials in a statement that other clients can read (ClickHouse: FunctionSecretArgumentsFinder.h)."""

from __future__ import annotations

import re
from itertools import pairwise

from clickhouse_sim.access.redaction import HIDDEN, redacted
from clickhouse_sim.sql.script import tokens

_SECRET_NAME = re.compile(r"\w*(password|passwd|secret|credentials?|access_key|api_key|_token|jaas_config)\w*", re.I)

_TAKES_CREDENTIALS = re.compile(
    r"(remote(Secure)?|mysql|(materialized)?(postgresql|mysql)|mongodb|redis|jdbc|odbc|url|s3(queue)?|gcs|cosn|oss"
    r"|azure\w+|iceberg\w*|deltaLake\w*|hudi|dataLakeCatalog|disk|(aes_|try)?(en|de)crypt(_mysql)?|hmac)(Cluster)?",
    re.IGNORECASE,
)
_TAKES_NAMES = re.compile(r"(materialized)?(postgresql|mysql)|mongodb|redis", re.IGNORECASE)
_NAME = re.compile(r'[\w`"]')


def is_secret(name: str) -> bool:
    return bool(_SECRET_NAME.fullmatch(name)) and name != "insert_deduplication_token"


def without_passwords(sql: str) -> str:
    """Return the statement with `HIDDEN` for each value that may be a credential.

    Those are all strings after IDENTIFIED, in a named collection and in the arguments of functions and engines that
    take credentials, the value after a name such as `password`, and the password in a URL. External databases and
    dictionary sources also take a name or a number for a string. Raises SqlSyntaxError for an unclosed quote.
    """
    pieces, position, depth, secret_depth, hides_rest = [], 0, 0, 0, False
    before, previous, in_source, commas = "", "", False, None
    for token, following in pairwise([*tokens(sql), None]):
        assert token is not None
        word = token[0]
        depth += (word == "(") - (word == ")")
        if depth < secret_depth:
            secret_depth, commas = 0, None
        elif word == "(" and not secret_depth and _TAKES_CREDENTIALS.fullmatch(previous):
            secret_depth, commas = depth, 0 if _TAKES_NAMES.fullmatch(previous) else None
        elif word == "," and commas is not None and depth == secret_depth:
            commas += 1
        hides_rest |= word.upper() in ("IDENTIFIED", "COLLECTION")
        in_source |= word == "(" and previous.upper() == "SOURCE"
        is_named = is_secret(before if previous == "=" else previous)
        is_string = word[0] == "'" or token["tag"] is not None
        # No engine takes a credential before its third argument.
        is_argument = (commas or 0) >= 2 and previous == "," and following is not None and following[0] in ",)"
        is_value = is_named and (in_source or (previous == "=" and (hides_rest or secret_depth)))
        is_literal = is_string or token["parameter"] or (is_named and (word.isdigit() or word[0] == '"'))
        hides_literal = is_named or hides_rest or secret_depth
        if (is_literal and hides_literal) or ((is_argument or is_value) and _NAME.match(word)):
            pieces += [sql[position : token.start()], f"'{HIDDEN}'"]
            position = token.end()
        elif is_string and ("@" in word or "=" in word):
            pieces += [sql[position : token.start()], redacted(word)]
            position = token.end()
        before, previous = previous, word.strip("`\"'")
    return "".join(pieces) + sql[position:]

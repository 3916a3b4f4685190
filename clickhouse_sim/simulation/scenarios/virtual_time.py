"""Gives a client's INSERT or SELECT the simulated time. The SQL engine would read the real clock."""

from __future__ import annotations

from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.sql.text.script import StatementText, is_insert, split_script
from replica.protocol.quoting import backquote

# What replaces a call up to its opening parenthesis, without arguments and with them.
_CALLS = {
    "now": ("toDateTime({whole}", "toDateTime({whole}, "),
    "now64": ("toDateTime64({exact}, 3", "toDateTime64({exact}, "),
    "today": ("toDate(toDateTime({whole})", "today("),
}


def at_time(script: str, seconds: float) -> str:
    """Return the script with constants for `now()`, `now64()` and `today()`. Definitions keep their calls."""
    statements = split_script(script)
    changed = [_statement_at(statement, seconds) for statement in statements]
    if changed == statements:
        return script
    return "; ".join(statement.with_data for statement in changed)


def _statement_at(statement: StatementText, seconds: float) -> StatementText:
    sql, data = statement.sql, statement.data
    if not (is_insert(sql) or sql.upper().startswith(("SELECT", "WITH"))):
        return statement
    if data is not None and sql.upper().endswith("VALUES"):
        data = _text_at(data, seconds)
    return StatementText(_text_at(sql, seconds), data)


def _text_at(text: str, seconds: float) -> str:
    found = list(tokens(text))
    result, position = "", 0
    for number, name in enumerate(found[:-2]):
        opening, following = found[number + 1 : number + 3]
        is_table = number > 0 and found[number - 1][0].upper() in ("INTO", "TABLE", ".")
        if name[0].lower() not in _CALLS or opening[0] != "(" or is_table:
            continue
        bare, with_arguments = (
            call.format(whole=int(seconds), exact=f"'{seconds:.6f}'") for call in _CALLS[name[0].lower()]
        )
        result += text[position : name.start()]
        if following[0] == ")":  # the alias keeps the name of a result's column
            result += f"({bare}) AS {backquote(f'{name[0]}()')})"
            position = following.end()
        else:
            result += with_arguments
            position = opening.end()
    return result + text[position:]

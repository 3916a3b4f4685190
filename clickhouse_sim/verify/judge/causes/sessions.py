"""Explain wrong rows by a session that an error has ended, or that has survived it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Set

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import NO_RESPONSE
from clickhouse_sim.verify.report import Cause

_WITHOUT_SET = "Send settings and the database with each statement, instead of SET and USE."
_RECREATE = "After every error, drop the temporary table with IF EXISTS, then create and fill it again."


def lost_session(seen: Observation, *, only_tables: bool = False, settings: Set[str] = frozenset()) -> Cause | None:
    """Find a SET, USE or temporary table that the program did not restore after its connection had closed.

    With `settings`, only a statement that names one of them counts.
    """
    statements = seen.history.statements
    for closed in (sent for sent in statements if sent.error == NO_RESPONSE):
        earlier, later = statements[: closed.number - 1], statements[closed.number :]
        changes = (sent for sent in earlier if sent.changes_session and not (only_tables and sent.is_read))
        for sql, count in Counter(change.sql for change in changes).items():
            if settings and not any(name in sql for name in settings):
                continue
            if sum(sent.sql == sql for sent in later) < count + (closed.sql == sql):
                first = next(sent for sent in earlier if sent.sql == sql)
                end = "That ended the session"
                if closed.is_http:
                    end = "Another server or session_id, or a restarted server, lacks that session"
                return Cause(
                    "lost-session",
                    f"The effect of {first.label} belonged to a session, and the connection closed at statement "
                    f"{closed.number}. {end}. The later statements ran without that effect.",
                    _WITHOUT_SET if first.is_read else _RECREATE,
                )
    return None


def refilled_temporary_table(seen: Observation, clean: Observation) -> Cause | None:
    """Find a server that got more inserts into a temporary table than without faults, with no removal between."""
    usual = Counter(sent.sql for sent in clean.history.statements)
    fills: Counter[tuple[str, str]] = Counter()
    for change in (sent for sent in seen.history.statements if sent.changes_session and not sent.refusal):
        if change.is_insert:
            fills[change.replica, change.sql] += 1
            if fills[change.replica, change.sql] > usual[change.sql] > 0:
                why = f"A temporary table was filled again in {change.label}."
                return Cause("surviving-session", f"{why} In the same session, it keeps its earlier rows.", _RECREATE)
        elif not (change.is_read or change.facts.if_not_exists):
            fills.clear()
    return None

"""The faults at statements other than the blocks of an insert."""

from __future__ import annotations

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.sql.dispatch import is_read_only
from clickhouse_sim.sql.insert import InsertStatement
from clickhouse_sim.sql.script import tokens
from clickhouse_sim.sql.session import ContextChange
from clickhouse_sim.sql.statements import Parsed

_KINDS = {
    **dict.fromkeys(("SYSTEM", "KILL"), Kind.SYSTEM),
    **dict.fromkeys(("ALTER", "DELETE", "UPDATE", "TRUNCATE", "OPTIMIZE"), Kind.CHANGE),
}


def kind_of(statement: Parsed) -> Kind:
    if any(isinstance(step, InsertStatement) for step in statement.steps):
        return Kind.INSERT
    if statement.steps and is_read_only(statement):
        return Kind.SESSION if all(isinstance(step, ContextChange) for step in statement.steps) else Kind.READ
    return _KINDS.get(next((token[0].upper() for token in tokens(statement.sql)), ""), Kind.DDL)

"""Leave out and join statements of the history, since each ALTER costs as much as creating its table."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.verify.migration.files import FileStatement
from clickhouse_sim.verify.migration.names import named
from replica.definition.sql_engine.syntax import Node, children, to_sql

_ADDITIONS = {"ADD_COLUMN", "ADD_INDEX", "COMMENT_COLUMN", "MATERIALIZE_INDEX", "MATERIALIZE_COLUMN"}


def is_replayed(statement: FileStatement) -> bool:
    """Return False for a statement of the history that can leave no definition, and no row of its own."""
    first = next(tokens(statement.text.sql))[0].upper()
    if first == "INSERT":
        return statement.text.data is not None
    return first not in ("SELECT", "WITH", "(", "SYSTEM", "KILL", "OPTIMIZE", "CHECK", "SHOW")


def batches(statements: Sequence[FileStatement]) -> Iterator[list[FileStatement]]:
    """Yield the statements in an order with the same result. The additions to a table wait until another needs it."""
    waiting: dict[tuple[str, str], list[FileStatement]] = {}
    for statement in statements:
        found = named(statement.text.sql)
        actions = {command["command_type"] for command in found.statement.alterations} if found.statement else set()
        if found.statement and actions and actions <= _ADDITIONS and found.names == found.subjects:
            [target] = found.statement.targets
            waiting.setdefault((target.database, target.table), []).append(statement)
            continue
        for key in list(waiting):
            if key[1] in found.names or not found.subjects or found.names_all:  # USE and SET have no subject
                yield waiting.pop(key)
        yield [statement]
    yield from waiting.values()


def as_one_alter(batch: Sequence[FileStatement]) -> str:
    """Return one statement with the additions of all, and the settings of the last. It materializes nothing."""
    trees: list[Node] = [found.tree for each in batch if (found := named(each.text.sql).statement)]
    commands = [command for tree in trees for command in children(tree, "command_list")]
    defining = [command for command in commands if not command["command_type"].startswith("MATERIALIZE")]
    return to_sql({**trees[-1], "command_list": {**trees[-1]["command_list"], "children": defining or commands}})

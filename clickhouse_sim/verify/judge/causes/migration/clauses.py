"""The clauses that a migration's DDL lacks: ON CLUSTER, and those that let a runner apply it again."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.judge.causes.migration.statements import AppliedMigration
from replica.definition.sql_engine.syntax import Node, children
from replica.protocol.plurals import listed

_ADDING = ("ADD_COLUMN", "ADD_INDEX", "ADD_PROJECTION", "ADD_CONSTRAINT", "ADD_STATISTICS")
_REMOVING = ("DROP_COLUMN", "DROP_INDEX", "DROP_PROJECTION", "DROP_CONSTRAINT", "DROP_STATISTICS", "RENAME_COLUMN")
_CLEARING = ("clear_column", "clear_index", "clear_projection", "clear_statistics")  # CLEAR is parsed as DROP
_USING_COLUMNS = {"Update", "UPDATE", "Delete", "DELETE", "MODIFY_COLUMN", "MATERIALIZE_COLUMN"}
_REPEATABLE = ("if_not_exists", "create_or_replace", "replace_view", "replace_table")


def cluster_clause(migration: AppliedMigration, statements: Sequence[Statement]) -> str:
    """Return a sentence about the definitions that only one server gets, if there are any."""
    local = [
        sent
        for sent in statements
        if sent.changes_definitions and not (sent.is_distributed_ddl or sent.is_logged_ddl or sent.changes_session)
    ]
    local = [sent for sent in local if "Alter" not in sent.facts.actions or not sent.uses_keeper]
    if not (local and migration.on_cluster) or len(migration.clean.topology.servers) == 1:
        return ""
    return f"Add{migration.on_cluster} to each {_kinds([_verb(migration.tree(sent)) for sent in local])}."


def repetition_clauses(migration: AppliedMigration, statements: Sequence[Statement]) -> str:
    """Return a sentence about the statements that a server refuses the second time, if there are any."""
    kinds: dict[str, list[str]] = defaultdict(list)
    for statement in statements:
        if _is_prepared(migration, statement):
            continue
        for clause, kind in _missing(migration.tree(statement)):
            kinds[clause].append(kind)
    if not kinds:
        return ""
    return f"Add {', and '.join(f'{clause} to each {_kinds(each)}' for clause, each in kinds.items())}."


def separation(migration: AppliedMigration, statements: Sequence[Statement]) -> str:
    """Return a sentence about the changes of names after which the rest of their file cannot be repeated.

    IF EXISTS alone would do harm: after DROP COLUMN a and RENAME COLUMN b TO a, a repetition drops the new column.
    """
    kinds = []
    for statement in statements:
        tree, actions = migration.tree(statement), statement.facts.actions
        related = [
            sent
            for sent in statements
            if sent is not statement
            and migration.unit(sent) == migration.unit(statement)
            and sent.facts.tables & statement.facts.tables
        ]
        has_company = bool(related) or len(tree.get("elements") or children(tree, "command_list")) > 1
        if has_company and "RENAME_COLUMN" in actions:
            kinds.append("RENAME COLUMN")
        if has_company and statement.is_swap:
            kinds.append("rename of a table")
        earlier = (sent for sent in related if sent.number < statement.number)
        if "DROP_COLUMN" in actions and any(sent.facts.actions & _USING_COLUMNS for sent in earlier):
            kinds.append("DROP COLUMN")
    return f"Give each {_kinds(kinds)} a file of its own." if kinds else ""


def _is_prepared(migration: AppliedMigration, statement: Statement) -> bool:
    """Return True for a DROP after the CREATE of its table, and for a CREATE after the DROP."""
    earlier = (
        sent
        for sent in migration.repeated_before(statement)
        if migration.subject(sent) == migration.subject(statement)
    )
    return any(sent.facts.actions | statement.facts.actions == {"Create", "Drop"} for sent in earlier)


def _kinds(kinds: list[str]) -> str:
    return listed(dict.fromkeys(kinds), most=len(kinds))


def _verb(tree: Node) -> str:
    """Return the first words of a statement, such as CREATE INDEX."""
    if tree.get("type") == "DropQuery":
        return str(tree["kind"]).upper()
    if tree.get("attach") or tree.get("exchange"):
        return "ATTACH" if tree.get("attach") else "EXCHANGE"
    verbs = {"CreateQuery": "CREATE", "AlterQuery": "ALTER", "RenameQuery": "RENAME"}
    verbs |= {"CreateIndexQuery": "CREATE INDEX", "DropIndexQuery": "DROP INDEX"}
    return verbs.get(tree.get("type", ""), "other change of a definition")


def _missing(tree: Node) -> Iterator[tuple[str, str]]:
    """Yield each missing clause with the words before its place."""
    kind = tree.get("type")
    if kind in ("CreateQuery", "CreateIndexQuery") and not any(map(tree.get, _REPEATABLE)):
        yield "IF NOT EXISTS", _verb(tree)
    if kind in ("DropQuery", "DropIndexQuery") and not tree.get("if_exists") and tree.get("kind") != "Truncate":
        yield "IF EXISTS", _verb(tree)
    if kind == "RenameQuery" and not tree["exchange"] and not all(each.get("if_exists") for each in tree["elements"]):
        yield "IF EXISTS", "RENAME TABLE"
    for command in children(tree, "command_list"):
        action = command["command_type"]
        if action in _ADDING and not command.get("if_not_exists"):
            yield "IF NOT EXISTS", action.replace("_", " ")
        if action in _REMOVING and not (command.get("if_exists") or any(map(command.get, _CLEARING))):
            yield "IF EXISTS", action.replace("_", " ")

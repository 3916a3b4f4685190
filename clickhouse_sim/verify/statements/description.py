"""Find what a statement reads, writes and creates, with ClickHouse's own parser. Both backends use this."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from itertools import islice

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.sql.session.context import Context, name_at
from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.sql.text.references import TableName, possible_tables
from clickhouse_sim.sql.text.script import next_statement, substitute
from clickhouse_sim.verify.history.facts import Facts
from clickhouse_sim.verify.history.scope import CURRENT_TIME
from replica.api.errors import AccessDenied, ClickHouseError
from replica.definition.sql_engine.syntax import (
    Node,
    NoJsonForm,
    children,
    name_parts,
    parse,
    settings_of,
    string_of,
    walk,
)

_KINDS = {
    f"{name}Query": kind
    for kind, names in {
        Kind.READ: "SelectWithUnion Explain ShowTables ShowColumns ShowIndexes",
        Kind.SESSION: "Set Use",
        Kind.SYSTEM: "System KillQuery CheckTable",
        Kind.DDL: "Create Drop Rename CreateIndex DropIndex CreateSQLFunction DropFunction",
        Kind.CHANGE: "Alter Delete Update Optimize",
        Kind.INSERT: "Insert",
    }.items()
    for name in names.split()
} | {"TransactionControl": Kind.SESSION}
_READS_WITHOUT_TREE = ("Show", "SHOW", "Exists", "Describe", "CheckGrant")  # how their node types begin
_DROP_FUNCTION = re.compile(r"DROP FUNCTION (?:IF EXISTS )?`?(\w+)`?(?: ON CLUSTER ['`]?([\w{}-]+)['`]?)?", re.I)
_SESSION_ONLY = re.compile(r"SET ROLE [\w,]+", re.IGNORECASE)
_ANOTHER_STATEMENT = re.compile(r"PARALLEL\s+WITH\b", re.IGNORECASE)


class Refusal(AccessDenied):
    """The proxy does not pass a statement on. The message is a clause that says why."""


@dataclass(frozen=True, slots=True)
class Description:
    """`context` includes the SETTINGS clause. `tree` is empty for some reads, such as DESCRIBE."""

    sql: str
    kind: Kind
    context: Context
    tree: Node = field(default_factory=dict)

    @property
    def type(self) -> str:
        return str(self.tree.get("type", "")).removesuffix("Query")

    @property
    def cluster(self) -> str:
        return str(self.tree.get("cluster", ""))

    @property
    def alterations(self) -> list[Node]:
        return children(self.tree, "command_list")

    @property
    def targets(self) -> list[TableName]:
        """The tables that it may change. A whole database has an empty table name."""
        if self.kind in (Kind.READ, Kind.SESSION):
            return []
        names = [*self._named([self.tree]), *self._named(self.alterations, "to_")]
        for prefix in ("from_", "to_"):
            names += self._named(self.tree.get("elements", []), prefix)
        listed = map(name_parts, children(self.tree, "database_and_tables"))
        return [*names, *(TableName(*[self.context.database, *parts][-2:]) for parts in listed)]

    @property
    def sources(self) -> set[TableName]:
        """The tables whose rows it reads now."""
        if self.kind is Kind.DDL and not self.fills_table:
            return set()
        found = {*tables_in(self.tree, self.context.database), *self._named(self.alterations, "from_")}
        if any("to_table" in command for command in self.alterations):
            found.add(self.targets[0])
        return found

    @property
    def fills_table(self) -> bool:
        """True for CREATE … AS SELECT and POPULATE."""
        if self.type != "Create" or "select" not in self.tree:
            return False
        stays_empty = any(map(self.tree.get, ("is_ordinary_view", "is_materialized_view", "is_create_empty")))
        return bool(self.tree.get("is_populate")) or not stays_empty

    @property
    def facts(self) -> Facts:
        tree, database = self.tree, self.context.database
        if not tree:  # the words of DESCRIBE, EXISTS and SHOW are keywords or names
            words = [token[0].strip('`"') for token in tokens(self.sql)]
            is_process_list = [word.upper() for word in words[:2]] == ["SHOW", "PROCESSLIST"]
            return Facts({"ShowProcesslist"} if is_process_list else set(), {(database, word) for word in words})
        nodes, kills = list(walk(tree)), tree.get("kill_type") == "Query"
        flushed = self._named(tree["tables"]) if self.type == "System" and "tables" in tree else ()
        named = (*self.targets, *tables_in(tree, database), *flushed, *self._named([tree], "as_"))
        return Facts(
            actions={tree.get("query_type", self.type), *(command["command_type"] for command in self.alterations)},
            tables={(name.database, name.table) for name in named},
            functions={node["name"] for node in nodes if _is_call(node)},
            strings=set(re.findall(r"\w+", " ".join(filter(None, map(string_of, nodes))))),
            settings={**self.context.settings, **dict(pair for node in nodes for pair in settings_of(node).items())},
            is_on_cluster=bool(self.cluster) or any(map(_remote_call, nodes)),
            has_order_by=any("order_by" in node for node in nodes),
            if_not_exists=bool(tree.get("if_not_exists")),
            kills=kills,
            kills_without_waiting=kills and not tree.get("sync"),
        )

    def _named(self, nodes: list[Node], prefix: str = "") -> Iterator[TableName]:
        for node in nodes:
            is_named = node.get(f"{prefix}table") or node.get(f"{prefix}database")
            if is_named and node.get("type") != "RenameQuery":  # there, `database` is a flag
                yield TableName(*self.context.table_of(node, prefix))


def describe(text: str, context: Context) -> Description:
    """Parse and classify the first statement of `text`, which may continue with data. Raises Refusal."""
    try:
        sql, end, data_format = next_statement(text)
        if data_format and _ANOTHER_STATEMENT.match(text[end:].lstrip()):
            raise Refusal("PARALLEL WITH joins several statements")
        tree = _parsed(sql if data_format else text, context)
    except ClickHouseError as error:
        raise Refusal(f"it cannot be classified: {error.message.partition('. Expected')[0]}") from None
    if not tree:
        return Description(sql, Kind.READ, context)
    if tree["type"] not in _KINDS:
        raise Refusal("verify cannot undo this kind of statement")
    kind = Kind.CHANGE if tree.get("kind") == "Truncate" else _KINDS[tree["type"]]
    settings = {**context.settings, **settings_of(tree.get("settings_ast"))}
    return Description(sql, kind, replace(context, settings=settings), tree)


def facts_of(text: str, context: Context | None = None) -> Facts:
    """Return no facts of a statement that cannot be described, such as GRANT."""
    if not text:  # the definition of a system table
        return Facts()
    try:
        return describe(text, context or Context()).facts
    except ClickHouseError:
        return Facts()


def _parsed(sql: str, context: Context) -> Node:
    """Return the tree of a statement, or an empty one if it has none and cannot change a table.

    The engine has no JSON form of some statements. Of those that write, only DROP FUNCTION can be described.
    """
    try:
        return parse(substitute(sql, context.parameters))
    except ClickHouseError as error:
        first = [token[0].upper() for token in islice(tokens(sql), 1)]
        is_query = first in ([], ["SELECT"]) and "PARALLEL" not in sql.upper()  # the server reports its mistakes
        if is_query or _SESSION_ONLY.fullmatch(sql.strip("; \n")):
            return {}
        if found := _DROP_FUNCTION.fullmatch(" ".join(sql.split()).rstrip("; ")):
            return {"type": "DropFunctionQuery", "function_name": found[1], "cluster": found[2] or ""}
        if isinstance(error, NoJsonForm):
            return {} if error.node_type.startswith(_READS_WITHOUT_TREE) else {"type": "Unknown"}
        raise


def has_nested_comment(text: str) -> bool:
    head = text[: next_statement(text)[1]] if "*/" in text else ""
    ends = [0, *(position for token in tokens(head) for position in token.span()), len(head)]
    comments = (head[start:end] for start, end in zip(ends[::2], ends[1::2], strict=True))
    return any(piece.count("/*") > 1 for comment in comments for piece in comment.split("*/"))


def context_after(statement: Description, session: Context) -> Context:
    """Return the state of the session after a statement has succeeded."""
    tree = statement.tree
    if statement.type == "Use":
        return replace(session, database=name_at(tree, "database"))
    if statement.type == "Set":
        kept = {name: text for name, text in session.settings.items() if name not in tree.get("default_settings", ())}
        parameters = {parameter["name"]: parameter["value"] for parameter in tree.get("query_parameters", ())}
        return replace(session, settings=kept | settings_of(tree), parameters={**session.parameters, **parameters})
    if statement.type == "Create" and tree.get("is_temporary"):
        return replace(session, temporary_tables=session.temporary_tables | {name_at(tree, "table")})
    if statement.type == "Drop" and statement.kind is Kind.DDL and not tree.get("database"):
        return replace(session, temporary_tables=session.temporary_tables - {name_at(tree, "table")})
    return session


def tables_in(tree: Node, database: str) -> list[TableName]:
    """Return the names that stand where a table could, also in calls such as `cluster(c, db.table)`."""
    names = list(possible_tables(tree, database))
    for call in filter(None, map(_remote_call, walk(tree))):
        parts = ".".join(constant(argument, database) or "" for argument in children(call, "arguments")[1:3])
        names.append(TableName(*[database, *parts.split(".")[:2]][-2:]))
    return names


def _is_call(node: Node) -> bool:
    """CURRENT_TIMESTAMP needs no parentheses."""
    return node["type"] == "Function" or (node["type"] == "Identifier" and bool(CURRENT_TIME.fullmatch(node["name"])))


def _remote_call(node: Node) -> Node | None:
    call: Node = node.get("table_function", {})
    return call if call.get("name", "").lower().startswith(("cluster", "remote")) else None


def constant(argument: Node, database: str) -> str | None:
    """Return the name that an argument of an engine stands for, or None if it is computed."""
    if argument["type"] == "Identifier":
        return str(argument["name"])
    return database if argument.get("name") == "currentDatabase" else string_of(argument)


def engines_in(tree: Node) -> list[Node]:
    """Return the ENGINE of a CREATE statement, or those of its inner tables."""
    return [node["engine"] for node in walk(tree) if node["type"] == "Storage" and "engine" in node]


def destinations(tree: Node, database: str) -> Iterator[TableName]:
    """Yield the table to which a new view, Buffer or Distributed table passes its rows. Raises Refusal."""
    for target in tree.get("targets", {}).get("targets", ()):
        if target.get("table_name"):
            yield TableName(target.get("table_database") or database, target["table_name"])
    for engine in engines_in(tree):
        if (start := {"Buffer": 0, "Distributed": 1}.get(engine["name"])) is not None:
            match [constant(argument, database) for argument in children(engine, "arguments")[start : start + 2]]:
                case [str(in_database), str(table)] if in_database and table and "{" not in in_database + table:
                    yield TableName(in_database, table)
                case _:
                    raise Refusal(f"its {engine['name']} engine does not name a database and a table literally")

"""Turn SQL text into the statements that the dispatcher runs."""

from __future__ import annotations

import re
from collections.abc import Container, Sequence
from dataclasses import dataclass, field, replace

from clickhouse_sim.sql.query.select import query_of
from clickhouse_sim.sql.session.context import Context, name_at
from clickhouse_sim.sql.session.session import ContextChange, check_inner_settings, parse_change
from clickhouse_sim.sql.session.setting_rules import apply_statement_settings
from clickhouse_sim.sql.session.temporary.names import TEMPORARY_DATABASE, bind_temporary
from clickhouse_sim.sql.statements.alter.alter import parse_alter, parse_index_statement, parse_truncate
from clickhouse_sim.sql.statements.alter.mutations import KillMutations, parse_delete, parse_kill, parse_update
from clickhouse_sim.sql.statements.alter.optimize import Optimization, parse_optimize
from clickhouse_sim.sql.statements.cloud import apply_cloud_rules
from clickhouse_sim.sql.statements.create.create import DerivedCreate, parse_create
from clickhouse_sim.sql.statements.create.credentials import remove_call_credentials, remove_credentials
from clickhouse_sim.sql.statements.create.declared import executable_part, replace_table_functions
from clickhouse_sim.sql.statements.create.entities import entity_tree, parse_entity, rights_of
from clickhouse_sim.sql.statements.create.functions import expand_functions, functions_after, parse_function
from clickhouse_sim.sql.statements.drop import parse_drop
from clickhouse_sim.sql.statements.insert.insert import InsertStatement, parse_insert
from clickhouse_sim.sql.statements.kill_query import KillQueries, parse_kill_query
from clickhouse_sim.sql.statements.show.check_grant import CheckGrant
from clickhouse_sim.sql.statements.show.show import Question, object_query_tree, parse_object_query, parse_show
from clickhouse_sim.sql.statements.system import parse_system
from clickhouse_sim.sql.statements.tables import parse_attach, parse_check, parse_detach, parse_rename
from clickhouse_sim.sql.text.references import identifier
from clickhouse_sim.sql.text.script import StatementText, split_script, substitute
from replica.api.commands import Command, CreateMemoryTable, DropTable
from replica.api.commands.entities import CreateEntities, DropEntities
from replica.api.errors import BadArguments, ClickHouseError, NotImplementedInModel, SqlSyntaxError, SupportIsDisabled
from replica.definition.sql_engine.guard import check_access
from replica.definition.sql_engine.syntax import Node, check_nesting, children, copied, name_parts, parse, to_sql

Statement = (
    Command | DerivedCreate | InsertStatement | Question | Optimization | KillMutations | KillQueries | ContextChange
)

_DDL_TYPES = (
    *("CreateQuery", "DropQuery", "RenameQuery", "AlterQuery"),
    *("DeleteQuery", "UpdateQuery", "CreateIndexQuery", "DropIndexQuery"),
)


@dataclass(frozen=True, slots=True)
class Parsed:
    """One SQL statement: its steps, and the clauses that statements of all kinds share.

    `context` includes the SETTINGS clause. `format` is empty without a FORMAT clause. With `if_exists`, a missing
    table is not an error.
    """

    steps: Sequence[Statement]
    context: Context
    format: str = ""
    on_cluster: bool = False
    if_exists: bool = False
    cluster: str = ""  # the name after ON CLUSTER
    missed_cluster: str = ""  # set by the dispatcher: see `use_cluster`
    sql: str = ""  # as the client sent it, without data
    is_permitted: bool = False  # set by the dispatcher: see `permitted`
    is_listed: bool = False  # set by the dispatcher: the cluster is in system.clusters
    tree: Node = field(default_factory=dict)  # of a statement that may enter a DDL log


def parse_statements(text: str) -> list[Statement]:
    """Return the steps of a script, with the defaults of `chsim sql`. Raises as `parse_script`."""
    return [step for parsed in parse_script(text, Context()) for step in parsed.steps]


def parse_script(text: str, context: Context, omitted: Container[int] = ()) -> list[Parsed]:
    """Parse all statements, each in the context that the earlier ones will leave. Raises ClickHouseError.

    `omitted` are the positions, from 0, of statements to leave out.
    """
    texts = split_script(text)
    if not texts:
        raise SqlSyntaxError("there is no statement")
    script = []
    for number, each in enumerate(texts, start=1):
        if number - 1 in omitted:
            continue
        try:
            script.append(parse_statement(each, context))
            for step in script[-1].steps:
                context = _context_after(step, context)
        except ClickHouseError as error:
            if len(texts) == 1:
                raise
            which = f"statement {number} of {len(texts)} ({each.beginning})"
            raise type(error)(f"{which}: {error.message}; none was run") from None
    return script


def _context_after(step: Statement, context: Context) -> Context:
    if isinstance(step, ContextChange):
        return step.applied_to(context)
    if isinstance(step, CreateEntities | DropEntities):
        return replace(context, functions=functions_after(step, context.functions))
    if isinstance(step, DerivedCreate):
        database, table = context.table_of(step.tree)
    elif isinstance(step, CreateMemoryTable | DropTable):
        database, table = step.database, step.table
    else:
        return context
    if database != TEMPORARY_DATABASE:
        return context
    names = context.temporary_tables
    return replace(context, temporary_tables=names - {table} if isinstance(step, DropTable) else names | {table})


def parse_statement(text: StatementText, context: Context) -> Parsed:
    """Raises SqlSyntaxError, AccessDenied, NotImplementedInModel and the errors of settings and parameters."""
    sql = substitute(text.sql, context.parameters)
    try:
        tree = parse(sql)
    except BadArguments:
        tree = entity_tree(sql) or object_query_tree(sql)
    check_nesting(tree)
    expand_functions(tree, context.functions)
    if tree["type"] == "CreateQuery":
        remove_call_credentials(tree)
        replace_table_functions(tree)
    check_access(executable_part(tree))
    check_inner_settings(executable_part(tree), context)
    clause = parse_change(tree.pop("settings_ast", {}))
    context = clause.applied_to(context)
    output_format = tree.pop("format_ast", {}).get("name", "")
    if context.is_cloud:
        apply_cloud_rules(tree)
    if tree["type"] in ("CreateQuery", "AlterQuery"):
        remove_credentials(tree)
    queued = copied(tree) if tree.get("cluster") or tree["type"] in _DDL_TYPES else {}
    apply_statement_settings(tree, context)
    cluster = tree.pop("cluster") if isinstance(tree.get("cluster"), str) else ""
    on_cluster = bool(cluster)
    if on_cluster and "attach_as_replicated" in tree:
        raise SupportIsDisabled("ATTACH TABLE … AS [NOT] REPLICATED takes no ON CLUSTER: run it on each server")
    steps: list[Statement] = []
    for each in _for_each_table(tree):
        bind_temporary(each, context, on_cluster=on_cluster)
        steps += _steps(each, context, text.data)
    if "insert_deduplication_token" in clause.settings:
        steps = list(map(_with_token_in_text, steps))
    if_exists = bool(tree.get("if_exists"))
    return Parsed(steps, context, output_format, on_cluster, if_exists, cluster, sql=text.sql, tree=queued)


def _with_token_in_text(step: Statement) -> Statement:
    if isinstance(step, InsertStatement) and step.options.async_insert:
        return replace(step, options=replace(step.options, is_token_in_text=True))
    return step


def _steps(tree: Node, context: Context, data: str | None) -> Sequence[Statement]:
    match tree["type"]:
        case "SelectWithUnionQuery" | "ExplainQuery":
            return [query_of(tree, context)]
        case "InsertQuery":
            return [parse_insert(tree, context, data)]
        case "CreateQuery" if tree.get("attach"):
            return [parse_attach(tree, context)]
        case "DropQuery" if tree["kind"] == "Detach":
            return [parse_detach(tree, context)]
        case "CreateSQLFunctionQuery":
            return [parse_function(tree)]
        case "EntityQuery":
            return [parse_entity(tree, context.database, context.user)]
        case "CheckGrantQuery":
            return [CheckGrant(context.user, rights_of(f"GRANT {tree['text']} TO nobody", context.database))]
        case "RenameQuery":
            return [parse_rename(tree, context)]
        case "CheckTableQuery":
            return [parse_check(tree, context)]
        case "CreateQuery":
            return [parse_create(tree, context)]
        case "DropQuery":
            parse_one = parse_truncate if tree["kind"] == "Truncate" else parse_drop
            return [parse_one(tree, context)]
        case "AlterQuery":
            return parse_alter(tree, context)
        case "DeleteQuery":
            return [parse_delete(tree, context)]
        case "UpdateQuery":
            return [parse_update(tree, context)]
        case "KillQueryQuery" if tree["kill_type"] == "Query":
            return [parse_kill_query(tree, context)]
        case "KillQueryQuery":
            return [parse_kill(tree, context)]
        case "CreateIndexQuery" | "DropIndexQuery":
            return parse_index_statement(tree, context)
        case "OptimizeQuery":
            return [parse_optimize(tree, context)]
        case "SystemQuery":
            return parse_system(tree, context)
        case "SetQuery" | "UseQuery":
            return [parse_change(tree)]
        case "ShowTablesQuery" | "ShowColumnsQuery":
            return [parse_show(tree, context)]
        case "ObjectQuery":
            return [parse_object_query(tree, context)]
    raise NotImplementedInModel(f"{re.split('[^A-Z ]', to_sql(tree))[0].strip()} is not supported")


def _for_each_table(tree: Node) -> list[Node]:
    """Split `DROP TABLE a, b` into one statement for each table."""
    names = [[name_at(tree, "database"), *name_parts(each)][-2:] for each in children(tree, "database_and_tables")]
    tree.pop("database_and_tables", None)
    return [{**tree, "database": db, "table": table, "table_ast": identifier(table)} for db, table in names] or [tree]

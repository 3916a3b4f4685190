"""The table of a CREATE TABLE statement as far as its deduplication ids go: SHOW CREATE TABLE of any server will do.

What an INSERT carries are the ordinary columns and those with a DEFAULT, and its ids are made of these and of
PARTITION BY. So everything else may be there and is stepped over: codecs, TTLs, comments, statistics, indices,
constraints, projections, the sorting key, the arguments of the engine. Columns that ClickHouse computes
(MATERIALIZED, ALIAS) or only reads (EPHEMERAL) are left out.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from sqlglot import TokenType

from clickhouse_sim.sql.grammar import check_expression
from clickhouse_sim.sql.settings import parse_settings
from clickhouse_sim.sql.tokens import Cursor, split_statements
from replica.api.commands import ColumnDefinition, CreateTable
from replica.api.errors import BadArguments, DuplicateColumn, NotImplementedInModel, SqlSyntaxError, UnknownStorage

_KINDS = ("DEFAULT", "MATERIALIZED", "ALIAS", "EPHEMERAL")
_COLUMN_WORDS = (
    *((kind,) for kind in _KINDS),
    *(("CODEC",), ("TTL",), ("STATISTICS",), ("COMMENT",), ("COLLATE",), ("SETTINGS",), ("AUTO_INCREMENT",)),
    *(("PRIMARY", "KEY"), ("NOT", "NULL"), ("NULL",)),
)
_QUOTED = (TokenType.STRING, TokenType.IDENTIFIER)

# What stands in an entry of the list that is no column, by its first word.
_NOT_COLUMNS = {"INDEX": ("TYPE",), "CONSTRAINT": ("CHECK", "ASSUME"), "PROJECTION": ("SELECT", "WITH", "INDEX")}
_CLAUSES = (
    *(("ENGINE",), ("TTL",), ("SETTINGS",), ("COMMENT",), ("AS",), ("EMPTY", "AS"), ("SAMPLE", "BY")),
    *(("PARTITION", "BY"), ("PRIMARY", "KEY"), ("ORDER", "BY")),
)
_FAMILY = "MergeTree"
_DECISIVE = ("allow_nullable_key", "allow_floating_point_partition_key")


@dataclass(slots=True)
class _Columns:
    """Those that an INSERT carries, and the names of the others with what they are."""

    carried: list[ColumnDefinition] = field(default_factory=list)
    others: dict[str, str] = field(default_factory=dict)


def parse_inserted_table(text: str) -> CreateTable:
    """The table that the one CREATE or ATTACH TABLE statement of the text makes, without what ids do not depend on.

    Raises SqlSyntaxError, BadArguments unless there is one such statement, UnknownStorage for an engine that has no
    deduplication, NotImplementedInModel where PARTITION BY or a DEFAULT needs a column that an INSERT does not carry,
    and the errors of ClickHouse for columns that are missing or doubled.
    """
    cursors = [each for each in split_statements(text) if _makes_a_table(each)]
    if len(cursors) != 1:
        raise BadArguments(f"expected one CREATE TABLE statement, found {len(cursors)}")
    return _table(cursors[0])


def _makes_a_table(cursor: Cursor) -> bool:
    words = cursor.words(5)
    return words[:1] in (("CREATE",), ("ATTACH",)) and "TABLE" in words


def _table(cursor: Cursor) -> CreateTable:
    while not cursor.take_words("TABLE"):
        cursor.position += 1
    cursor.take_words("IF", "NOT", "EXISTS")
    database, table = cursor.table_name()
    uuid = cursor.string("the UUID of the table") if cursor.take_words("UUID") else ""
    if cursor.take_words("ON", "CLUSTER") and cursor.take(TokenType.STRING) is None:
        cursor.name("the name of a cluster")
    if not uuid and cursor.take_words("UUID"):
        uuid = cursor.string("the UUID of the table")
    columns = _columns(cursor)
    path, partition_by, settings = _clauses(cursor)
    _check_computable(columns, partition_by)
    return CreateTable(
        database=database,
        table=table,
        columns=tuple(columns.carried),
        zookeeper_path=path,
        replica_name="",
        order_by="tuple()",
        partition_by=partition_by,
        settings=settings,
        uuid=uuid,
    )


# --- columns -------------------------------------------------------------------------------------------------


def _columns(cursor: Cursor) -> _Columns:
    cursor.expect(TokenType.L_PAREN, "the list of columns in parentheses")
    columns, names = _Columns(), set[str]()
    while True:
        name = _column(cursor, columns)
        if name in names:
            raise DuplicateColumn(f"column {name} is defined twice")
        names |= {name} if name else set()
        if cursor.take(TokenType.R_PAREN):
            return columns
        cursor.expect(TokenType.COMMA, "a comma or the end of the column list")
        if cursor.take(TokenType.R_PAREN):
            return columns


def _column(cursor: Cursor, columns: _Columns) -> str:
    """Read one entry of the list; the name, "" of what is no column."""
    if not _is_column(cursor):
        cursor.skip_balanced()
        return ""
    name = cursor.name("the name of a column")
    type_text = cursor.skip_balanced(*_COLUMN_WORDS)
    kind, expression = "", None
    while not cursor.at_end and cursor.tokens[cursor.position].token_type not in (TokenType.COMMA, TokenType.R_PAREN):
        word = next((words for words in _COLUMN_WORDS if cursor.take_words(*words)), None)
        if word is None:
            raise cursor.error(f"a clause of column {name}")
        stepped_over = cursor.skip_balanced(*_COLUMN_WORDS)
        if word[0] in _KINDS:
            kind, expression = word[0], stepped_over
        elif word == ("NULL",):
            type_text = f"Nullable({type_text})"
    if kind not in ("", "DEFAULT"):
        columns.others[name] = kind
        return name
    if not type_text:
        raise NotImplementedInModel(f"column {name} has no type: copy it from SHOW CREATE TABLE")
    if kind:
        check_expression(expression or "", f"the DEFAULT of column {name}")
    columns.carried.append(ColumnDefinition(name, type_text, expression))
    return name


def _is_column(cursor: Cursor) -> bool:
    """Whether the entry that begins here is one. `index UInt8` is, `INDEX i s TYPE minmax` is not."""
    words, begin = cursor.words(2), cursor.position
    if words == ("PRIMARY", "KEY"):
        return False
    if len(words) < 2 or words[0] not in _NOT_COLUMNS:
        return True
    cursor.skip_balanced()
    rest = cursor.tokens[begin + 2 : cursor.position]
    cursor.position = begin
    return not any(each.text.upper() in _NOT_COLUMNS[words[0]] for each in rest if each.token_type not in _QUOTED)


# --- the clauses after the columns ---------------------------------------------------------------------------


def _clauses(cursor: Cursor) -> tuple[str, str, dict[str, str]]:
    """The path of a replicated table, PARTITION BY, and the settings that decide what a key may be."""
    path = partition_by = ""
    settings: dict[str, str] = {}
    seen: list[tuple[str, ...]] = []
    while not cursor.at_end:
        clause = next((words for words in _CLAUSES if cursor.take_words(*words)), None)
        if clause is None:
            raise cursor.error(
                "one of ENGINE, PARTITION BY, ORDER BY, PRIMARY KEY, SAMPLE BY, TTL, SETTINGS, COMMENT"
            )
        if clause in seen:
            raise SqlSyntaxError(f"{' '.join(clause)} is given twice")
        seen.append(clause)
        if clause == ("ENGINE",):
            path = _engine(cursor)
        elif clause == ("SETTINGS",):
            settings = {name: value for name, value in parse_settings(cursor).items() if name in _DECISIVE}
        elif clause == ("PARTITION", "BY"):
            partition_by = cursor.skip_balanced(*_CLAUSES)
            check_expression(partition_by, "PARTITION BY")
        else:
            cursor.skip_balanced(*_CLAUSES, commas=True)
    if ("ENGINE",) not in seen:
        raise SqlSyntaxError("ENGINE is missing")
    return path, partition_by, settings


def _engine(cursor: Cursor) -> str:
    """The path that the engine names in ZooKeeper, "" if none."""
    cursor.take(TokenType.EQ)
    name = cursor.name("the name of an engine")
    if not name.endswith(_FAMILY):
        raise UnknownStorage(
            f"engine {name} has no deduplication ids: only engines of the {_FAMILY} family have them"
        )
    first = ""
    if cursor.take(TokenType.L_PAREN):
        if name.startswith(("Replicated", "Shared")) and cursor.words() == () and not cursor.at_end:
            token = cursor.tokens[cursor.position]
            first = cursor.string("the path of the table") if token.token_type is TokenType.STRING else ""
        cursor.skip_balanced(commas=True)
        cursor.expect(TokenType.R_PAREN, "the end of the engine's arguments")
    return first


# --- what cannot be computed ---------------------------------------------------------------------------------


def _check_computable(columns: _Columns, partition_by: str) -> None:
    """Raises NotImplementedInModel where ids need a column that no INSERT carries."""
    needs = [("PARTITION BY", partition_by)]
    needs += [(f"the DEFAULT of column {each.name}", each.default) for each in columns.carried if each.default]
    for what, expression in needs:
        for name in _names_in(expression):
            if name in columns.others:
                raise NotImplementedInModel(
                    f"{what} reads column {name}, which is {columns.others[name]} and is not computed here. Replace "
                    "it with its expression"
                )


def _names_in(expression: str) -> list[str]:
    return [
        each.text
        for cursor in split_statements(expression)
        for each in cursor.tokens
        if each.token_type is not TokenType.STRING
    ]

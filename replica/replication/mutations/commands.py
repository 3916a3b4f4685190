"""The commands of a mutation, parsed by the SQL engine (ClickHouse: MutationCommands.cpp). Every call blocks."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from functools import lru_cache

from replica.api.errors import BadArguments, InvalidPartitionValue, SqlSyntaxError
from replica.definition.metadata.partition import PartitionKey
from replica.definition.metadata.partition_id import check_partition_id
from replica.definition.metadata.shadow_table import SHADOW
from replica.definition.sql_engine.guard import check_access, is_lookup
from replica.definition.sql_engine.syntax import Node, children, name_parts, parse, string_of, to_sql, walk
from replica.protocol.quoting import abbreviated
from replica.replication.mutations.names import in_scope, self_contained
from replica.schema import TableSchema

STRICT_MODE = "keeper_map_strict_mode"
VALIDATION_SETTINGS = (
    "allow_nondeterministic_mutations",
    "validate_mutation_query",
    "number_of_mutations_to_throw",
    STRICT_MODE,
)
PRUNING = "optimize_mutations_with_partition_pruning"
SESSION_TIME_ZONE = "session_timezone"

_OBJECTS = ("COLUMN", "INDEX", "PROJECTION", "STATISTICS")
_KINDS = (
    *("UPDATE", "DELETE", "MATERIALIZE_TTL", "APPLY_DELETED_MASK", "REWRITE_PARTS"),
    *(f"{verb}_{name}" for verb in ("MATERIALIZE", "CLEAR") for name in _OBJECTS),
)


@dataclass(frozen=True, slots=True)
class MutationCommand:
    """Expressions are SQL. `partitions` holds the (value, id) pairs of IN PARTITION, with one of the two empty.

    `identifiers` are all names in the command, and `tables` those that its subqueries read. It `has_matcher`
    if it uses `*` or COLUMNS outside a subquery.
    """

    text: str
    kind: str
    column: str
    predicate: str
    assignments: tuple[tuple[str, str], ...]
    partitions: tuple[tuple[str, str], ...]
    identifiers: frozenset[str]
    has_subquery: bool
    tables: tuple[tuple[str, str], ...]
    has_matcher: bool

    @property
    def clears(self) -> bool:
        return self.kind.startswith("CLEAR_")

    def columns_read(self, schema: TableSchema) -> list[str]:
        """Return the columns that the expressions may read, also through a subcolumn or the name of a Nested."""
        if self.has_matcher:
            return list(schema.names)
        roots = {name.partition(".")[0] for name in self.identifiers}
        return [name for name in schema.names if name.partition(".")[0] in roots]

    def cleared_among(self, names: Iterable[str]) -> list[str]:
        """Return the columns that CLEAR COLUMN removes from a part: the named one, or those of a Nested."""
        if self.kind != "CLEAR_COLUMN":
            return []
        return [name for name in names if self.column in (name, name.partition(".")[0])]

    def partition_ids(self, key: PartitionKey) -> list[str]:
        """Return the ids of IN PARTITION, or none for the whole table. Raises InvalidPartitionValue."""
        return [key.id_of(value) if value else _checked_id(given) for value, given in self.partitions]


def is_mutation(action: Node) -> bool:
    """Return whether an action of ALTER TABLE rewrites parts without changing the definition."""
    return _kind(action) in _KINDS


def is_clear(action: Node) -> bool:
    """Return whether an action is CLEAR COLUMN or the like, which ClickHouse runs as an ALTER of the definition."""
    return _kind(action).startswith("CLEAR_")


def statement_of(commands: str) -> Node:
    """Return the tree of an ALTER of the shadow table. Raises SqlSyntaxError and AccessDenied."""
    tree = parse(f"ALTER TABLE {SHADOW} {commands}")
    check_access(tree)
    if tree.keys() & {"settings_ast", "format_ast"} or tree.get("cluster") or tree.get("database"):
        raise SqlSyntaxError(f"{abbreviated(commands)!r} is not a list of ALTER commands")
    return tree


@lru_cache(maxsize=256)
def parse_commands(commands: str) -> tuple[MutationCommand, ...]:
    """Raises as `statement_of`."""
    return tuple(map(_command, children(statement_of(commands), "command_list")))


def unknown_status(table: str, commands: str, cause: str) -> str:
    """Return the message for a mutation whose reply was lost."""
    return (
        f"Unknown status of the mutation of {table}: {cause}. Repeating it may apply it twice. Once that session "
        f"has expired, look in system.mutations for the command {abbreviated(commands)}"
    )


def _kind(action: Node) -> str:
    cleared = (f"CLEAR_{name}" for name in _OBJECTS if action.get(f"clear_{name.lower()}"))
    return next(cleared, str(action["command_type"]))


def _command(action: Node) -> MutationCommand:
    nodes = list(walk(action))
    partitions = [each for each in nodes if each["type"] == "Partition" and not each.get("all")]
    has_subquery = any(each["type"] == "Subquery" or is_lookup(each) for each in nodes)
    tables = [name_parts(each) for each in nodes if each["type"] == "TableIdentifier"]
    looked_up = (name for call in filter(is_lookup, nodes) for name in children(call, "arguments")[:1])
    tables += [(string_of(each) or each.get("name", "")).split(".", 1) for each in looked_up]
    assignments = children(action, "update_assignments")
    return MutationCommand(
        to_sql(action),
        _kind(action),
        action.get("column", {}).get("name", ""),
        self_contained(action["predicate"], action) if "predicate" in action else "",
        tuple((each["column_name"], self_contained(each["children"][0], action)) for each in assignments),
        tuple(("", string_of(p["id"]) or "") if "id" in p else (to_sql(p["value"]), "") for p in partitions),
        frozenset(each["name"] for each in nodes if each["type"] == "Identifier"),
        has_subquery,
        tuple(sorted({(name[0], name[1]) for name in tables if len(name) == 2 and name[0] != "system"})),
        any(each["type"].endswith(("Asterisk", "Matcher")) for each in in_scope(action)),
    )


def _checked_id(partition_id: str) -> str:
    try:
        return check_partition_id(partition_id)
    except BadArguments:
        raise InvalidPartitionValue(f"Invalid partition format: {abbreviated(partition_id)!r}") from None

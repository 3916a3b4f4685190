"""Classify the actions of ALTER TABLE by their syntax trees (AlterCommands.cpp)."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from replica.api.commands import AlterSettings
from replica.api.errors import BadArguments, error_class
from replica.definition.sql_engine.syntax import Node, children, parse, settings_of

SQL_SECURITY = "MODIFY_SQL_SECURITY"

_SETTINGS = ("MODIFY_SETTING", "RESET_SETTING")
_KINDS = frozenset(
    (
        *_SETTINGS,
        *(f"{verb}_COLUMN" for verb in ("ADD", "DROP", "MODIFY", "RENAME", "COMMENT")),
        *(f"MODIFY_{clause}" for clause in ("ORDER_BY", "SAMPLE_BY", "TTL", "COMMENT", "SQL_SECURITY")),
        *(f"REMOVE_{clause}" for clause in ("SAMPLE_BY", "TTL")),
        *(
            f"{verb}_{element}"
            for verb in ("ADD", "DROP", "MODIFY")
            for element in ("INDEX", "PROJECTION", "CONSTRAINT", "STATISTICS")
        ),
    )
)
_PROPERTIES = ("data_type", "default_expression", "codec", "ttl", "statistics_desc", "settings")


def parse_actions(texts: Iterable[str]) -> list[Node]:
    """Raises SqlSyntaxError."""
    return [action for text in texts for action in children(parse(f"ALTER TABLE t {text}"), "command_list")]


def changes_definition(action: Node) -> bool:
    """CLEAR has the same node type as DROP, but is a mutation."""
    clears = any(value for key, value in action.items() if key.startswith("clear_"))
    return action["command_type"] in _KINDS and not clears


def changes_settings(action: Node) -> bool:
    return action["command_type"] in _SETTINGS


def is_local(action: Node) -> bool:
    """Whether the action changes only settings, comments or a view's definer, which are not replicated."""
    if action["command_type"] == "MODIFY_COLUMN":
        moves = action.get("first") or "column" in action
        return "comment" in action["col_decl"] and not moves and action["col_decl"].keys().isdisjoint(_PROPERTIES)
    return action["command_type"] in (*_SETTINGS, "COMMENT_COLUMN", "MODIFY_COMMENT", SQL_SECURITY)


def refuse_invoker(statement: Node) -> None:
    """Refuse SQL SECURITY INVOKER in the CREATE of a materialized view, or in an action of its ALTER."""
    if statement.get("sql_security", {}).get("security_type") == "INVOKER":
        raise error_class(397, "QUERY_IS_NOT_SUPPORTED_IN_MATERIALIZED_VIEW")(
            "SQL SECURITY INVOKER can't be specified for MATERIALIZED VIEW: use DEFINER or NONE"
        )


def settings_change(action: Node, database: str, table: str) -> AlterSettings:
    """Return the command of MODIFY or RESET SETTING. Raises BadArguments."""
    if changes := action.get("settings_changes"):
        return AlterSettings(database, table, settings_of(changes), tuple(changes.get("default_settings", ())))
    reset = tuple(each["name"] for each in children(action, "settings_resets"))
    if twice := [each for each in reset if reset.count(each) > 1]:
        raise BadArguments(f"setting {twice[0]} is given twice")
    return AlterSettings(database, table, reset=reset)


def former_names(names: Iterable[str], actions: Sequence[Node]) -> dict[str, str]:
    """Map the new name of each column that survives valid actions to its old one."""
    former = {name: name for name in names}
    for action in actions:
        name = action.get("column", {}).get("name")
        if action["command_type"] == "RENAME_COLUMN" and name in former:
            former[action["rename_to"]["name"]] = former.pop(name)
        elif action["command_type"] == "DROP_COLUMN":
            nested = [each for each in former if each.startswith(f"{name}.")]
            for each in [name] if name in former else nested:
                del former[each]
    return former

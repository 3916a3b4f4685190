"""Hide from the shadow table the defaults that read a dictionary, which its session lacks."""

from __future__ import annotations

from collections.abc import Sequence

from replica.api.errors import NotImplementedInModel
from replica.definition.sql_engine.guard import is_lookup
from replica.definition.sql_engine.syntax import (
    Node,
    children,
    name_parts,
    parse_expressions,
    string_of,
    to_sql,
    walk,
)
from replica.protocol.quoting import backquote, string_literal

_MARK = "masked lookup "


class MaskedLookups:
    """Replaces each such default with an expression of the same type that reads the same columns.

    Of the `alters`, only ALIAS columns are masked, because no stored row needs their values.
    """

    def __init__(self, create: Node, alters: Sequence[Node] = ()) -> None:
        self._defaults: dict[str, tuple[Node, str, list[str]]] = {}
        altered = [node for alter in alters for node in walk(alter) if node["type"] == "ColumnDeclaration"]
        names = {column["name"] for column in (*_columns(create), *altered)}
        for column in (*_columns(create), *(each for each in altered if each.get("default_specifier") == "ALIAS")):
            default = column.get("default_expression")
            if not default or not any(map(is_lookup, walk(default))):
                continue
            if "data_type" not in column:
                raise NotImplementedInModel(f"The type of column {column['name']} cannot be inferred: declare it")
            identifiers = (node for node in walk(default) if node["type"] == "Identifier")
            read = sorted({name for node in identifiers for name in (node["name"], name_parts(node)[0])} & names)
            mark, data_type = f"{_MARK}{len(self._defaults)}", to_sql(column["data_type"])
            elements = [f"defaultValueOfTypeName({string_literal(data_type)})", f"'{mark}'", *map(backquote, read)]
            (column["default_expression"],) = parse_expressions(f"tupleElement(tuple({', '.join(elements)}), 1)")
            self._defaults[mark] = (default, data_type, read)

    def restore(self, create: Node, *, is_altered: bool) -> None:
        """Put the defaults back. Raises NotImplementedInModel if stored rows could now need one computed."""
        if not self._defaults:
            return
        for column in _columns(create):
            nodes = list(walk(column.get("default_expression") or {"type": ""}))
            if mark := next((text for text in map(string_of, nodes) if text in self._defaults), None):
                default, data_type, read = self._defaults[mark]
                now_read = sorted(node["name"] for node in nodes if node["type"] == "Identifier")
                is_changed = is_altered and (to_sql(column["data_type"]), now_read) != (data_type, read)
                if is_changed or "ttl" in column:
                    raise NotImplementedInModel(
                        f"Column {column['name']} reads a dictionary or Join table, so a TTL, another type and a "
                        "rename of the columns that it reads are not supported: remove its default first"
                    )
                column["default_expression"] = default


def _columns(create: Node) -> list[Node]:
    return children(create.get("columns_list", {}), "columns")

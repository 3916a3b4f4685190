"""Take a subquery out of its statement, with the WITH clauses that it uses."""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.sql.query.mirror.usage import mentioned_names
from replica.definition.sql_engine.syntax import Node, children, copied, subtrees, to_sql, walk


class Scopes:
    """Remembers a statement as it is now. Later changes to the statement do not show in what it returns."""

    def __init__(self, tree: Node) -> None:
        self._tree = copied(tree)
        self._nodes = list(walk(tree))  # keeps the ids unique
        self._originals = dict(zip(map(id, self._nodes), walk(self._tree), strict=True))
        self.aliases = {each["alias"] for each in self._nodes if "alias" in each}
        self.common_names = {each["name"] for each in self._nodes if each["type"] == "WithElement"}

    def original(self, node: Node) -> Node:
        return self._originals[id(node)]

    def used_by(self, node: Node) -> list[Node]:
        """Return the items of enclosing WITH clauses that a node uses, directly or through others, in order."""
        node = self.original(node)
        visible: dict[str, Node] = {}
        for select in _selects_around(node, self._tree):
            for item in children(select, "with"):
                if select.get("recursive_with") or not any(each is node for each in walk(item)):
                    visible[item["name"] if item["type"] == "WithElement" else item.get("alias", "")] = item
        used, waiting = set[str](), [node]
        while waiting:
            found = (_names(waiting.pop()) & set(visible)) - used
            used |= found
            waiting += [visible[name] for name in found]
        return [item for name, item in visible.items() if name in used]

    def with_clause(self, node: Node) -> str:
        """Return the WITH clause that a node needs to run by itself, or an empty string."""
        if not (items := self.used_by(node)):
            return ""
        is_recursive = any(each.get("recursive_with") for each in _selects_around(self.original(node), self._tree))
        keyword = "WITH RECURSIVE" if is_recursive else "WITH"
        return f"{keyword} {', '.join(map(to_sql, items))}"


def _names(node: Node) -> set[str]:
    called = (each["name"] for each in walk(node) if each["type"] in ("TableIdentifier", "Function"))
    return {*mentioned_names(node), *called}


def _selects_around(node: Node, tree: Node) -> Iterator[Node]:
    """Yield the SELECTs whose WITH clause a node sees, outermost first. All branches of a UNION see the first's."""
    while tree is not node:
        is_select = tree.get("type") in ("SelectWithUnionQuery", "SelectIntersectExceptQuery", "SelectQuery")
        if is_select and (first := next(each for each in walk(tree) if each["type"] == "SelectQuery")) is not node:
            yield first
        tree = next(each for each in subtrees(tree) if any(below is node for below in walk(each)))

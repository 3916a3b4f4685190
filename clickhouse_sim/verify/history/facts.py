"""What the syntax tree of a statement says. Decisions use this, and never search a statement's text."""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Facts:
    """`actions` have the parser's names, such as Rename, FLUSH_LOGS and, for a command of ALTER, UPDATE.

    `tables` are those that it names, each with its database. `strings` are the words in its string literals.
    `settings` are those of its request and session, and of every SETTINGS clause.
    """

    actions: Set[str] = frozenset()
    tables: Set[tuple[str, str]] = frozenset()
    functions: Set[str] = frozenset()
    strings: Set[str] = frozenset()
    settings: Mapping[str, str] = field(default_factory=dict)
    is_on_cluster: bool = False  # by ON CLUSTER, or by a function such as clusterAllReplicas
    has_order_by: bool = False
    if_not_exists: bool = False
    kills: bool = False  # it is KILL QUERY
    kills_without_waiting: bool = False

    @property
    def table_names(self) -> set[str]:
        return {table for _, table in self.tables}

    @property
    def lists_queries(self) -> bool:
        return ("system", "processes") in self.tables or "ShowProcesslist" in self.actions

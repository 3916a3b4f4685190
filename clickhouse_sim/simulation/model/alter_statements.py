"""The ALTERs of the altering plans, each as SQL and as a change of a model of the added columns."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Literal, NamedTuple

from replica.storage.runtime.environment import Chance

NAMES = ("a", "b", "c")
"""Few names, so that dropped and renamed columns are soon followed by others of the same name."""


class AddedColumn(NamedTuple):
    """`origin` is the number of the ALTER that added it; its default is `k + origin`."""

    origin: int
    type: str


@dataclass(frozen=True, slots=True)
class AlterStatement:
    """`argument` is a type, or the new name."""

    number: int
    verb: Literal["ADD", "DROP", "MODIFY", "RENAME"]
    name: str
    argument: str = ""

    @property
    def marker(self) -> str:
        """A constraint that the statement also adds, so that a definition lists its ALTERs in order."""
        return f"alter_{self.number}"

    @property
    def actions(self) -> tuple[str, ...]:
        rest = {"ADD": f"{self.argument} DEFAULT k + {self.number}", "RENAME": f"TO {self.argument}"}
        change = f"{self.verb} COLUMN {self.name} {rest.get(self.verb, self.argument)}"
        return change, f"ADD CONSTRAINT {self.marker} ASSUME 1"

    def apply(self, columns: Mapping[str, AddedColumn]) -> dict[str, AddedColumn]:
        match self.verb:
            case "ADD":
                return {**columns, self.name: AddedColumn(self.number, self.argument)}
            case "DROP":
                return {name: each for name, each in columns.items() if name != self.name}
            case "MODIFY":
                return {**columns, self.name: columns[self.name]._replace(type=self.argument)}
            case "RENAME":
                return {self.argument if name == self.name else name: each for name, each in columns.items()}


FIRST_ALTER = AlterStatement(0, "ADD", NAMES[0], "Int64")
EXPLICIT_VALUES = {900_000_000: -1, 900_000_001: -2}
"""By key, values of the first added column that its default cannot restore."""


def draw_alter(chance: Chance, number: int, present: Collection[str]) -> AlterStatement:
    """Return a statement that is valid for a table with these columns."""
    name = chance.choose("column to alter", NAMES)
    new_type = chance.choose("type of a column", ("Int64", "String", "Nullable(Int64)"))
    if name not in present:
        return AlterStatement(number, "ADD", name, new_type)
    statements = [AlterStatement(number, "DROP", name), AlterStatement(number, "MODIFY", name, new_type)]
    statements += [AlterStatement(number, "RENAME", name, free) for free in NAMES if free not in present]
    return statements[chance.choose("alter", range(len(statements)))]

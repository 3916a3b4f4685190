"""Tracks partition commands and which of them may still be running."""

from __future__ import annotations

from dataclasses import dataclass, field

from replica.api.commands import DropDetached, DropPart, DropPartition, PartitionCommand
from replica.protocol.part_name import PartName

# The longest that a question is on its way, and more.
_LATEST_ARRIVAL_SECONDS = 15


@dataclass(eq=False, slots=True)
class Statement:
    """`answered` is the virtual time of the response, or None without one."""

    command: PartitionCommand
    asked: float
    answered: float | None = None
    done: bool = False

    def takes_away(self, name: PartName) -> bool:
        """Whether it drops or detaches this part."""
        match self.command:
            case DropPartition(partition=partition):
                return partition in ("", name.partition_id)
            case DropPart(part=part):
                return PartName.parse(part).contains(name)
        return False

    @property
    def keeps(self) -> bool:
        """Whether the removed parts are kept in `detached/`."""
        return isinstance(self.command, DropPartition | DropPart) and self.command.detach


@dataclass
class Statements:
    """The statements of one run. One without a response ends with the last server process that it could reach."""

    all: list[Statement] = field(default_factory=list)

    def begin(self, command: PartitionCommand, now: float) -> Statement:
        statement = Statement(command, now)
        self.all.append(statement)
        return statement

    def life_begins(self, now: float) -> None:
        for each in self.all:
            if each.answered is None and each.asked < now - _LATEST_ARRIVAL_SECONDS:
                each.answered = now

    def taking_away(self, name: PartName) -> list[Statement]:
        """Those that may be dropping or detaching this part at this moment."""
        return [each for each in self.all if each.answered is None and each.takes_away(name)]

    def may_drop_detached(self) -> bool:
        return any(each.answered is None and isinstance(each.command, DropDetached) for each in self.all)

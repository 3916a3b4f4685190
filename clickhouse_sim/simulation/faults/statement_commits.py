"""Faults of the multi that writes a partition command's log entry."""

from __future__ import annotations

from clickhouse_sim.simulation.faults.kinds import Scene
from replica.api.commands import Command, DropPartition, MovePartition, ReplacePartition

_DROP = "Create,Delete,SetData,SetData"
_COPY = "Create,Delete*SetData,SetData,Create"
_SECOND_OF_MOVE = "Create,SetData,Delete"
# The replica's operation timeout is 10 s, so it has a new session before the request arrives.
_LATE_SECONDS = 12.0


class StatementFaults:
    """Delays or loses the commit of every other statement, until `heal`."""

    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self._healed = False

    def before(self, name: str, command: Command) -> None:
        """The command is about to be sent to this replica."""
        match command:
            case DropPartition():
                multis = [_DROP]
            case ReplacePartition():
                multis = [_COPY]
            case MovePartition():
                multis = [_COPY, _SECOND_OF_MOVE, _SECOND_OF_MOVE]
            case _:
                return
        chance, network = self._scene.chance, self._scene.world.network
        if self._healed or not chance.choose("fault of a statement's commit", (False, True)):
            return
        multi = chance.choose("faulted commit", multis)
        if multi == _COPY or chance.choose("that commit is late", (False, True)):
            network.delay_next_request(name, multi, _LATE_SECONDS)
        else:
            network.lose_next_request(name, multi)

    def heal(self) -> None:
        self._healed = True
        for name in self._scene.names:
            self._scene.world.network.deliver_multis(name)

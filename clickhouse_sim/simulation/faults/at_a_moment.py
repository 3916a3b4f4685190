"""Faults that are injected, with some probability, shortly after an observed event."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from clickhouse_sim.simulation.faults.kinds import End, Scene, fill_disk


@dataclass(frozen=True, slots=True)
class Strike:
    """A fault, with the function that begins it and its possible durations."""

    name: str
    begin: Callable[[Scene, str], End | None]
    seconds: Sequence[float]


def _crash(scene: Scene, name: str) -> End | None:
    if name not in scene.world.running:
        return None
    scene.world.crash(name, lose_unsynced=scene.chance.choose("that crash loses power", (False, True)))
    return lambda: scene.start_if_down(name)


def _expire_sessions(scene: Scene, name: str) -> End:
    for session in scene.world.service.sessions_of(name):
        scene.world.service.expire(session)
    return lambda: None


SESSION_LOSS = Strike("expired session", _expire_sessions, (0,))
CRASH = Strike("crash", _crash, range(1, 30))
FULL_DISK = Strike("full disk", fill_disk, (0.01, 0.1, 1, 5))


class AtAMoment:
    """At one in `one_of` such moments, a fault hits the replica within a delay drawn from `after`.

    `name` is that of the fault at this moment, and `seen` counts it. `heal` ends all faults and prevents new ones.
    """

    def __init__(self, scene: Scene, strike: Strike, name: str, one_of: int, after: Sequence[float]) -> None:
        self._scene = scene
        self._strike = strike
        self.name = name
        self._is_the_one = (False,) * (one_of - 1) + (True,)
        self._after = after
        self._timers: list[asyncio.TimerHandle] = []
        self._lasting: dict[int, End] = {}
        self._healed = False
        self.seen = 0

    def comes(self, name: str) -> None:
        """It is such a moment at a replica."""
        chance, what = self._scene.chance, self._strike.name
        if not self._healed and chance.choose(self.name, self._is_the_one):
            self._later(chance.choose(f"moment of that {what}", self._after), lambda: self._begin(name))

    def heal(self) -> None:
        self._healed = True
        for timer in self._timers:
            timer.cancel()
        for number in list(self._lasting):
            self._end(number)

    def _begin(self, name: str) -> None:
        end = self._strike.begin(self._scene, name)
        if end is not None:
            self.seen += 1
            number = self.seen
            self._lasting[number] = end
            seconds = self._scene.chance.choose(f"length of that {self._strike.name}", self._strike.seconds)
            self._later(seconds, lambda: self._end(number))

    def _end(self, number: int) -> None:
        self._lasting.pop(number)()

    def _later(self, seconds: float, change: Callable[[], None]) -> None:
        self._timers.append(asyncio.get_running_loop().call_later(seconds, change))

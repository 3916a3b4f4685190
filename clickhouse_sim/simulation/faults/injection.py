"""Injects a random sequence of the enabled faults, then heals them.

Faults mask each other: replicas that crash constantly never fall behind, and sessions that expire constantly never
lose a reply. Each run therefore disables about half of the kinds and makes others more frequent (swarm testing: Groce
and others, ISSTA 2012; TigerBeetle's VOPR).
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Collection

from clickhouse_sim.simulation.faults.kinds import (
    DESTRUCTIVE_KINDS,
    KINDS,
    KINDS_ALONE,
    QUORUM_KINDS,
    SESSION_KINDS,
    End,
    FaultKind,
    Scene,
)

_RATES = (0, 0, 1, 1, 4)  # the weights that a kind can draw; 0 disables it
_ALWAYS_RATE = 8  # for the kinds that a plan is about


class Faults:
    """Injects faults. Each lasts a random time and may overlap others; `heal` ends all that are still active.

    `rates` has the weight of each kind in this run, and `seen` how often each began.
    """

    def __init__(
        self, scene: Scene, longest_down_seconds: int, always: Collection[str] = (), *, quorums: bool = False
    ) -> None:
        """Enable destructive kinds if the scene allows them, and quorum faults with `quorums`.

        The kinds in `always` are enabled in every run.
        """
        kinds = (
            *(KINDS if len(scene.names) > 1 else KINDS_ALONE),
            *(DESTRUCTIVE_KINDS if scene.destruction is not None else ()),
            *(QUORUM_KINDS if quorums else ()),
            *(kind for kind in SESSION_KINDS if kind.name in always),
        )
        self._scene = scene
        self._chance = scene.chance
        self._longest_down_seconds = longest_down_seconds
        self._lasting: dict[int, tuple[End, asyncio.TimerHandle]] = {}
        drawn = {kind.name: scene.chance.choose(f"weight of {kind.name}", _RATES) for kind in kinds}
        self.rates = {name: _ALWAYS_RATE if name in always else rate for name, rate in drawn.items()}
        self._enabled = [kind for kind in kinds for _ in range(self.rates[kind.name])]
        self.seen: Counter[str] = Counter()

    async def inject(self, count: int, pause_seconds: int) -> None:
        """Inject faults at random replicas, each after a random pause of up to `pause_seconds`."""
        for _ in range(count):
            await asyncio.sleep(self._drawn_seconds("pause before fault", pause_seconds))
            if self._enabled:
                kind = self._chance.choose("fault", self._enabled)
                self._begin(kind, self._chance.choose("faulty replica", self._scene.names))

    def heal(self) -> None:
        """End all active faults, so that every replica runs, every message arrives and every clock is right."""
        for end, timer in self._lasting.values():
            timer.cancel()
            end()
        self._lasting.clear()

    @property
    def enabled(self) -> dict[str, int]:
        """The weights of the kinds that this run can inject."""
        return {kind: rate for kind, rate in self.rates.items() if rate}

    def _begin(self, kind: FaultKind, name: str) -> None:
        end = kind.begin(self._scene, name)
        if end is None:
            return
        self.seen[kind.name] += 1
        longest = self._longest_down_seconds if kind.longest_seconds is None else kind.longest_seconds
        if longest:
            seconds = self._drawn_seconds(f"duration of {kind.name}", longest)
            number = self.seen.total()
            timer = asyncio.get_running_loop().call_later(seconds, self._end, number)
            self._lasting[number] = end, timer

    def _end(self, number: int) -> None:
        end, _ = self._lasting.pop(number)
        end()

    def _drawn_seconds(self, label: str, longest: int) -> float:
        return self._chance.choose(label, range(1, longest * 10)) / 10

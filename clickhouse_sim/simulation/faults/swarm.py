"""Chooses which kinds of faults a run has, and their weights.

Faults mask each other: replicas that crash constantly never fall behind, and sessions that expire constantly never
lose a reply. Each run therefore disables about half of the kinds and makes others more frequent (swarm testing: Groce
and others, ISSTA 2012; TigerBeetle's VOPR).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from replica.storage.runtime.environment import Chance

_RATES = (0, 0, 1, 1, 4)
_OFTEN = 8


def drawn_rates(chance: Chance, kinds: Iterable[str], always: Collection[str] = ()) -> dict[str, int]:
    """Return the weight of each kind of fault; 0 disables it. The kinds in `always` get a high weight."""
    rates = {kind: chance.choose(f"weight of {kind}", _RATES) for kind in kinds}
    return {kind: _OFTEN if kind in always else rate for kind, rate in rates.items()}

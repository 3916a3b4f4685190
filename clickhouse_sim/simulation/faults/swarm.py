"""Which kinds of faults a history has, and how often each: drawn for every history anew.

A history in which everything may go wrong at once hardly ever gets far in one direction: replicas that crash all the
time never fall behind, sessions that expire all the time never have a lost reply. So each history leaves about half
of the kinds out and has others more often (swarm testing: Groce and others, ISSTA 2012; TigerBeetle's VOPR).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from replica.runtime.environment import Chance

_RATES = (0, 0, 1, 1, 4)
_OFTEN = 8


def drawn_rates(chance: Chance, kinds: Iterable[str], always: Collection[str] = ()) -> dict[str, int]:
    """For each kind of fault its share among all; 0 for one that this history does not have.

    Those of `always` are in every history, and often.
    """
    rates = {kind: chance.choose(f"rate of {kind}", _RATES) for kind in kinds}
    return {kind: _OFTEN if kind in always else rate for kind, rate in rates.items()}

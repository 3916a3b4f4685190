"""The real adapter of the `Chance` port, and identifiers drawn from that port."""

from __future__ import annotations

import uuid
from collections.abc import Sequence
from random import SystemRandom
from typing import TypeVar

from replica.storage.runtime.environment import Chance

T = TypeVar("T")


class SystemChance:
    """Unseeded random choices. Only the simulator uses the label."""

    def __init__(self) -> None:
        self._source = SystemRandom()

    def choose(self, label: str, options: Sequence[T]) -> T:
        return options[0] if len(options) == 1 else self._source.choice(options)  # each draw is a system call


def new_uuid(chance: Chance) -> str:
    return str(uuid.UUID(int=random_bits(chance, 128), version=4))


def random_bits(chance: Chance, bits: int) -> int:
    value = 0
    for _ in range(bits // 32):
        value = value << 32 | chance.choose("random bits", range(1 << 32))
    return value

"""The systems to compare: the model and ClickHouse 26.11, on the same kind of coordinator."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.clickhouse_pair import ClickHousePair
from benchmarks.our_pair import OurPair
from benchmarks.pair import Pair
from benchmarks.processes import NotInstalled
from benchmarks.report import Row
from benchmarks.zookeeper import ZooKeeper


@dataclass(frozen=True, slots=True)
class Pairs:
    """`real` is the baseline. It is None if it is not installed, and `why_not` then says how to install it."""

    ours: tuple[Pair, ...]
    real: Pair | None
    why_not: str

    @property
    def all(self) -> tuple[Pair, ...]:
        return self.ours if self.real is None else (self.real, *self.ours)

    def missing(self) -> list[Row]:
        """Return a row that explains a missing baseline, if it is missing."""
        return [] if self.real is not None else [Row("  compared with ClickHouse", "", self.why_not)]


@contextmanager
def pairs(*, on_zookeeper: bool, durable: bool = True) -> Iterator[Pairs]:
    """Start the pairs, and stop and remove them afterwards. Raises NotInstalled if ZooKeeper is wanted and missing.

    They share one ZooKeeper, or each has a built-in coordinator. The first of ours does not sync parts, which is
    ClickHouse's default. `durable` adds a pair that does, which is the model's default.
    """
    with TemporaryDirectory(prefix="chsim-bench-") as name, ExitStack() as stack:
        folder = Path(name)
        zookeeper = stack.enter_context(ZooKeeper(folder / "zookeeper")) if on_zookeeper else None
        ours: list[Pair] = [stack.enter_context(OurPair(folder / "ours", zookeeper, fsync=False))]
        if durable:
            ours.append(stack.enter_context(OurPair(folder / "durable", zookeeper)))
        real: Pair | None = None
        why_not = ""
        try:
            real = stack.enter_context(ClickHousePair(folder / "clickhouse", zookeeper))
        except NotInstalled as missing:
            why_not = str(missing)
        yield Pairs(tuple(ours), real, why_not)

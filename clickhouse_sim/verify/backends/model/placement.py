"""Choose the shards of rows whose sharding key leaves them to chance, so that no run passes by luck."""

from __future__ import annotations

from collections.abc import Set
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import numpy as np

from clickhouse_sim.verify.history.attempts import Attempt, Route
from clickhouse_sim.verify.reading.column_roles import key_sources
from replica.api.errors import ClickHouseError
from replica.cluster.distributed.settings import SendSettings
from replica.cluster.distributed.sharding import sharding_key
from replica.schema import TableSchema
from replica.server.engines.views import Name, Views
from replica.storage.runtime.fault_points import Sharding

_FEW_ROWS = 20  # rand() sends so many to one of two shards once in half a million inserts


@dataclass(frozen=True, slots=True)
class _Placed:
    attempt: Attempt
    sharding: Sharding
    shards: np.ndarray


class Placement:
    """With a random key, rows go to the shards in turn, and each fault shifts them by one shard.

    `keys` collects the values of the other keys. `usual` are those of a run without faults.
    """

    def __init__(self, usual: Set[int]) -> None:
        self.keys: set[int] = set()
        self._usual = usual
        self._moved: dict[tuple[str, int], int] = {}  # the shards of key values that were new in this run
        self._placed: dict[str, list[_Placed]] = {}  # of inserts that a fault may hit

    def shards(
        self, attempt: Attempt, sharding: Sharding, faults: int, *, is_armed: bool, is_split: bool
    ) -> np.ndarray:
        """Return the shard of each row of an insert.

        A retry whose key has changed goes to the following shard, because on ClickHouse it could reach any. `faults`
        have fired so far. With `is_split`, the fault that is armed for the insert needs two shards.
        """
        choices, count, shards = np.array(sharding.choices), sharding.rows.num_rows, sharding.shards
        earlier = self._placed.setdefault(sharding.table, [])
        # A token protects a retry only on the shards that got rows of the first attempt.
        is_together = sharding.keys is None or (is_armed and not is_split and count <= _FEW_ROWS)
        if not sharding.is_random and sharding.keys is not None:
            shards = self._by_key(sharding, sharding.keys.tolist(), is_together=is_together)
        if sharding.is_random:
            turns = np.zeros(count, dtype=int) if is_together else np.arange(count)
            shards = choices[(turns + faults) % len(choices)]
        elif first := next((each for each in earlier if _has_other_keys(each, attempt, sharding)), None):
            attempt.changed_key = sharding.table
            following = choices[(np.searchsorted(choices, first.shards) + 1) % len(choices)]
            shards = np.where(sharding.keys == first.sharding.keys, first.shards, following)
        if is_armed:
            earlier.append(_Placed(attempt, sharding, shards))
        return shards

    def _by_key(self, sharding: Sharding, keys: list[int], *, is_together: bool) -> np.ndarray:
        """Return the shards that the key gives, but with `is_together`, put rows that all have new values on one.

        Values that are new in each run, such as hashes of a UUID, could be on any shard. Each stays on one.
        """
        table, shards = sharding.table, sharding.shards.tolist()
        if is_together and self._usual.isdisjoint(keys) and self.keys.isdisjoint(keys):
            self._moved.update({(table, key): shards[0] for key in keys})
        self.keys.update(keys)
        return np.array([self._moved.get((table, key), shard) for key, shard in zip(keys, shards, strict=True)])


def _has_other_keys(first: _Placed, attempt: Attempt, sharding: Sharding) -> bool:
    """Return True for a retry in which the program has changed a column of the key, such as a load time.

    The next batch must not be taken for one, since its rows would then be moved off their shards.
    """
    before, rows = first.sharding.rows, sharding.rows
    if first.attempt is attempt or (before.schema, before.num_rows) != (rows.schema, rows.num_rows):
        return False
    if sharding.keys is None or first.sharding.keys is None or np.array_equal(sharding.keys, first.sharding.keys):
        return False
    if attempt.token and attempt.token == first.attempt.token:  # the program itself says that the batch is the same
        return attempt.statement != first.attempt.statement and attempt.rows != first.attempt.rows
    # Without that, take it for a retry if it follows a failed insert, keeps a unique column such as an id, and
    # changes at most half of its columns.
    follows_failure = bool(first.attempt.error) and attempt.number == first.attempt.number + 1
    kept = [name for name in attempt.values if attempt.values[name] == first.attempt.values.get(name)]
    keeps_unique_column = any(len(attempt.distinct[name]) == attempt.block.num_rows for name in kept)
    return follows_failure and keeps_unique_column and len(kept) >= len(attempt.values) / 2


def routes(views: Views, attempt: Attempt, name: Name) -> list[Route]:
    """Return the Distributed tables that an insert into `name` enters, directly or through materialized views."""
    found, entered = [], [(name, tuple(attempt.block.column_names))]
    with suppress(ClickHouseError):  # the insert reports it
        settings = SendSettings.of(attempt.options)
        seen = set[Name]()
        while entered and views.distributed:
            start, listed = entered.pop()
            for each in views.chain(start, views.distributed.__contains__):
                if each in seen:
                    continue
                seen.add(each)
                if table := views.distributed.get(each):
                    key, schema = table.engine.sharding_key, views.schema(each)
                    columns = key_sources(key, {column.name: column.default or "" for column in schema.columns})
                    is_random = partial(_is_random, key, schema, settings)
                    found.append(Route(table.full_name, key, listed, is_random, tuple(columns)))
                    if views.find(table.target) is not None:
                        entered.append((table.target, listed))
                entered += [
                    (own, views.schema(own).names) for own in ((v.database, v.table) for v in views.fed_by(each))
                ]
    return found


def _is_random(key: str, schema: TableSchema, settings: SendSettings, listed: tuple[str, ...]) -> bool:
    if settings.insert_shard_id or not key:
        return settings.insert_distributed_one_random_shard and not settings.insert_shard_id
    try:
        return not sharding_key(key, schema).is_deterministic(listed)
    except ClickHouseError:  # one shard needs no key, so the insert has not compiled it
        return True

"""A real cluster, in processes or containers, and clients that insert into it whatever happens."""

from __future__ import annotations

import itertools
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pyarrow as pa
import pytest

from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.coordination import Coordination
from clickhouse_sim.cluster.errors import ClusterUnreachable
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.cluster.settings import Backend
from clickhouse_sim.inspector.sources.flight_server import system_rows
from replica.api.commands import InsertStatus
from replica.api.errors import ClickHouseError
from replica.api.rows import Scan
from tests.support.chsim import Chsim

REPLICAS = ("r1", "r2", "r3")
SESSION_SECONDS = 2.0
IN_THE_END = (InsertStatus.STORED, InsertStatus.DUPLICATE)
# A replica that is killed with a merge on disk and not yet registered finds an unexpected part at its next start.
# Where block numbers were given up inside it, as those of inserts whose session died, it is not known to be made of
# others, and of a table as small as this it is more than half: ClickHouse, too, would ask an operator then.
CREATE = (
    "CREATE TABLE t (k UInt64) ENGINE = ReplicatedMergeTree('/clickhouse/tables/{shard}/t', '{replica}') ORDER BY k"
    " SETTINGS replicated_max_ratio_of_wrong_parts = 1"
)


class RealCluster:
    """Three replicas whose links can be cut."""

    def __init__(self, folder: Path, backend: Backend) -> None:
        self._backend = backend
        self.cluster = Cluster(ClusterFolder(folder))
        self.chsim = Chsim(folder)

    @property
    def label(self) -> dict[str, str]:
        return {"label": f"chsim.cluster={self.cluster.folder.project}"}

    def up(self, coordination: Coordination | None = None) -> None:
        self.cluster.up(3, SESSION_SECONDS, coordination, backend=self._backend, partitionable=True)
        self.chsim.records("sql", CREATE)

    def keys(self, replica: str) -> list[int]:
        _, address = self.cluster.chosen_replica(replica)
        with EndpointClient(address, 10) as client:
            return sorted(client.scan(Scan("default", "t", ["k"]))["k"].to_pylist())

    def parts(self, replica: str) -> list[str]:
        _, address = self.cluster.chosen_replica(replica)
        return sorted(part["name"] for part in system_rows(address, "parts") if part["active"])

    def until(self, is_so: Callable[[], bool], seconds: float = 60) -> None:
        deadline = time.monotonic() + seconds
        while not is_so():
            if time.monotonic() > deadline:
                pytest.fail(f"not so after {seconds:g} s; {self.chsim.run('status', '--format', 'pretty').stdout}")
            time.sleep(0.2)

    def require_agreement(self, expected: list[int]) -> None:
        """Every replica comes to hold exactly these keys, in the same parts."""
        for replica in REPLICAS:
            self.until(lambda replica=replica: len(self.keys(replica)) >= len(expected))
            assert self.keys(replica) == expected, replica
        self.until(lambda: self.parts("r1") == self.parts("r2") == self.parts("r3"))
        for replica in REPLICAS:
            assert self.keys(replica) == expected, replica

    def readonly(self, replica: str) -> list[str]:
        """Its tables that cannot be written."""
        _, address = self.cluster.chosen_replica(replica)
        return [table["table"] for table in system_rows(address, "replicas", 10) if table["is_readonly"]]


class Client:
    """Inserts one block after the other in a thread, each until it is known to be there, at whichever replica is
    next; every third block is also another client's."""

    def __init__(self, cluster: Cluster, first_key: int) -> None:
        self.acknowledged: set[int] = set()
        self.statuses: Counter[str] = Counter()
        self._cluster = cluster
        self._first_key = first_key
        self._replicas = itertools.cycle(REPLICAS)
        self._enough = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def progresses(self, by: int = 5) -> None:
        """Wait until so many more blocks are acknowledged."""
        wanted = len(self.acknowledged) + 2 * by
        deadline = time.monotonic() + 90
        while len(self.acknowledged) < wanted:
            assert time.monotonic() < deadline, f"inserts stand still: {self.statuses}"
            time.sleep(0.05)

    def stop(self) -> None:
        self._enough.set()
        self._thread.join(90)
        assert not self._thread.is_alive()

    def _run(self) -> None:
        for number in itertools.count():
            first = (0 if number % 3 == 0 else self._first_key) + 2 * number
            while not self._inserted(first):
                pass
            self.acknowledged |= {first, first + 1}
            if self._enough.is_set():
                return

    def _inserted(self, first: int) -> bool:
        block = pa.table({"k": pa.array([first, first + 1], pa.uint64())})
        try:
            _, address = self._cluster.chosen_replica(next(self._replicas))
            with EndpointClient(address, 4) as client, client.insert("default", "t", block.schema) as insert:
                outcome = insert.send(block)
        except (ClickHouseError, ClusterUnreachable) as problem:
            self.statuses[getattr(problem, "name", "unreachable")] += 1
            return False
        self.statuses[outcome.status.value] += 1
        return outcome.status in IN_THE_END


def wear(worn: RealCluster, misfortunes: Callable[[Client], None]) -> None:
    """Two clients insert while misfortunes happen; afterwards all that was acknowledged is there once."""
    clients = [Client(worn.cluster, first) for first in (1_000_000, 2_000_000)]
    try:
        clients[0].progresses()
        misfortunes(clients[0])
        clients[0].progresses()
    finally:
        for client in clients:
            client.stop()
    worn.require_agreement(sorted(clients[0].acknowledged | clients[1].acknowledged))
    statuses = clients[0].statuses + clients[1].statuses
    assert statuses["stored"] > 20, "they were to insert all the time"
    assert statuses["duplicate"] > 0, "they were to insert the same"

"""What a verification needs from the servers that the program runs against."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from clickhouse_sim.verify.history.conditions import BackendConditions
from clickhouse_sim.verify.history.observation import Exit, Observation
from clickhouse_sim.verify.history.places import Places
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.history.tables import Stated, Tables
from clickhouse_sim.verify.injection.listener import Listener


class Backend(Protocol):
    """Serves one run at a time: `reset`, the setup, `start`, the program, and `finish`. Any may raise BadOptions."""

    def version(self) -> str:
        """Return the release whose defaults apply, such as `25.8`. This waits until queries can run."""

    def environment(self) -> dict[str, str]:
        """Return the variables from which the program takes its addresses."""

    def reset(self, conditions: BackendConditions, places: Places | None, listener: Listener) -> History:
        """Leave only the schema, and return the history that the run will fill."""

    def start(self) -> None:
        """Begin to record statements and to fire the faults of the schedule. A cell that cannot fire gets no hit."""

    def catch_up(self) -> None:
        """Let all replicas execute what they lack."""

    def release_requests(self) -> None:
        """Execute the requests that wait for their retry, before the program's next statement."""

    def holds(self, sql: str) -> bool:
        """Return True if the query of `--until` is true on any replica. It is not recorded."""

    def finish(self, exit: Exit, first: Stated | None) -> Observation:
        """End the faults, let the replicas settle and read the tables. `first` is from the first run."""

    def query(self, server: str, sql: str) -> Sequence[Sequence[object]]:
        """Run a statement of verify's own after `finish`, and wait for its rows. Raises ClickHouseError."""

    def read(self) -> Tables:
        """Read the rows and definitions before `start`, or again after `finish`. Raises ClickHouseError."""

    def close(self) -> None: ...

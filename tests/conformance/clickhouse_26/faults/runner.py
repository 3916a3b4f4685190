"""Run many cells on several clusters at a time, since a cell mostly waits."""

import queue
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.conformance.clickhouse_26.faults.cells import baseline, run_cell
from tests.conformance.clickhouse_26.faults.clusters import started

# ClickHouse checks a part of unknown status after 300 s (MAX_AGE_OF_LOCAL_PART_THAT_WASNT_ADDED_TO_ZOOKEEPER).
LATER_SECONDS = 330


@contextmanager
def temporary_cluster(side, replicas=2):
    with TemporaryDirectory() as folder, started(side, Path(folder), replicas) as cluster:
        yield cluster


def baselines(side, operations):
    with temporary_cluster(side) as cluster:
        return {name: baseline(cluster, name) for name in operations}


def run_cells(side, cells, report, *, jobs=1, looks_later=False):
    """Call `report(cell, outcome)` for each cell, from any thread. Raises NotMeasured.

    With `looks_later`, a cell that leaves the replicas different or stuck keeps its tables. It is reported at the
    end, with its rows after LATER_SECONDS. Other tables are dropped, since each new session activates all tables.
    """
    waiting = queue.SimpleQueue()
    # A restart resolves the parts of unknown status in the kept tables too, so all kills come first.
    for cell in sorted(cells, key=lambda cell: not cell.fault.kills):
        waiting.put(cell)

    def work():
        with temporary_cluster(side) as cluster:
            kept, last_kept = [], 0.0
            for cell in _taken_from(waiting):
                outcome, run = run_cell(cluster, cell)
                if looks_later and outcome.is_unresolved:
                    kept.append((cell, outcome, run))
                    last_kept = time.monotonic()
                else:
                    run.drop()
                    report(cell, outcome)
            if kept:
                time.sleep(max(0.0, last_kept + LATER_SECONDS - time.monotonic()))
            for cell, outcome, run in kept:
                report(cell, run.with_later_rows(outcome))

    with ThreadPoolExecutor(jobs) as threads:
        try:
            for worker in [threads.submit(work) for _ in range(min(jobs, len(cells)))]:
                worker.result()
        finally:
            list(_taken_from(waiting))  # after an error or Ctrl-C, the other workers end too


def _taken_from(waiting):
    while True:
        try:
            yield waiting.get_nowait()
        except queue.Empty:
            return

"""Search for defects with two faults in a row, on three replicas.

A client repeats an operation until it succeeds. The first fault hits r1 during the statement, and the second hits any
replica during what follows: the retry, a fetch, or the recovery. There is no recording to compare with, so the final
rows are judged by those of the run without faults.
"""

import random
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass

from tests.conformance.clickhouse_26.faults.cells import Run
from tests.conformance.clickhouse_26.faults.clusters import holds_within
from tests.conformance.clickhouse_26.faults.operations import OPERATIONS
from tests.conformance.clickhouse_26.faults.proxy import Fault
from tests.conformance.clickhouse_26.faults.runner import temporary_cluster
from tests.conformance.clickhouse_26.faults.writes import Point

_REPLICAS = 3
_ATTEMPTS = 6
_PATIENCE_SECONDS = 4  # before each remedy for a statement that waits
_SECOND_FAULT_SECONDS = 2  # for a write that follows the last answer
_DUPLICATE_COLUMN = 15  # the answer to a repeated ADD COLUMN, which a client takes for success
_QUEUE_POINTS = ("pull", "part", "done")
# Faults at these writes leave the most to recover from.
_DECISIVE_KINDS = {"commit", "entry", "mutation", "part", "apply", "quorum"}
_DECISIVE_WEIGHT = 5


@dataclass(frozen=True)
class Hit:
    replica: int  # 0 is r1
    point: str
    fault: Fault

    def __str__(self):
        return f"{self.fault} at {self.point} of r{self.replica + 1}"


@dataclass(frozen=True)
class Case:
    seed: int
    operation: str
    first: Hit
    second: Hit
    fails_over: bool  # the client goes to the next replica at once. Otherwise it waits for the same one.

    @classmethod
    def generated(cls, seed, operations, recording):
        rng = random.Random(seed)
        operation = rng.choice(operations)
        points = recording.baselines[operation].points
        first = Hit(0, _point(rng, points), rng.choice(list(Fault)))
        fails_over = rng.random() < 0.5
        replica = rng.randrange(_REPLICAS)
        later_points = list(_QUEUE_POINTS)
        if replica == int(fails_over):  # it gets the retry
            later_points += points
        faults = list(Fault)
        if replica == 0:
            later_points.append("activate")
            if first.fault.kills:  # a kill could come while the start is awaited
                faults = [fault for fault in Fault if not fault.kills]
        return cls(seed, operation, first, Hit(replica, _point(rng, later_points), rng.choice(faults)), fails_over)

    def __str__(self):
        retry = "the next replica" if self.fails_over else "the same replica"
        return f"seed {self.seed}: {self.operation}, {self.first}, then {self.second}, retry on {retry}"


@dataclass(frozen=True)
class Result:
    faults: int  # that fired
    errors: list  # of each attempt
    rows: dict
    symptoms: set

    def __str__(self):
        return f"{', '.join(sorted(self.symptoms))}; {self.faults} faults; errors {self.errors}; rows {self.rows}"


def is_searched(operation):
    return not OPERATIONS[operation].is_cancelled


def symptoms(baseline, last_error, rows, stuck):
    found = set()
    if stuck:
        found.add("a replica is stuck")
    if any(tables != rows["r1"] for tables in rows.values()):
        found.add("the replicas differ")
    if not _is_acknowledged(last_error):
        return found
    for tables in rows.values():
        for table, expected in baseline.after.items():
            if not isinstance(tables[table], list):  # its SELECT failed
                found.add("a replica is stuck")
                continue
            if Counter(expected) - Counter(tables[table]):
                found.add("a row is missing")
            if Counter(tables[table]) - Counter(expected) and baseline.repeated == baseline.after:
                found.add("a row is duplicated or left")
    return found


def known_symptoms(recording, operation):
    """Return the symptoms that the operation has after one fault."""
    found = set()
    for cell, outcomes in recording.outcomes.items():
        if cell.operation == operation:
            for outcome in outcomes:
                rows = outcome.later or outcome.final
                found |= symptoms(recording.baselines[operation], outcome.retry_error, rows, outcome.stuck)
    return found


def run_cases(side, cases, recording, report, seconds, jobs):
    """Call `report(case, result)` from any thread, until the cases or the time run out."""
    deadline, lock = time.monotonic() + seconds, threading.Lock()

    def work():
        with temporary_cluster(side, _REPLICAS) as cluster:
            while time.monotonic() < deadline:
                with lock:
                    case = next(cases, None)
                if case is None:
                    return
                report(case, run_case(cluster, case, recording.baselines[case.operation]))

    with ThreadPoolExecutor(jobs) as threads:
        try:
            for worker in [threads.submit(work) for _ in range(jobs)]:
                worker.result()
        finally:
            deadline = 0  # after an error or Ctrl-C, the other workers end too


def run_case(cluster, case, baseline):
    run, fired = Run(cluster, OPERATIONS[case.operation]), []

    def arm(hit, *further):
        def then():
            fired.append(hit)
            if further:
                arm(*further)

        cluster.replicas[hit.replica].arm(hit.point, hit.fault, under=run.path, heal_after=None, then=then)

    arm(case.first, case.second)
    errors = _repeat_until_acknowledged(cluster, run, case)
    _revive(cluster, run)
    holds_within(_SECOND_FAULT_SECONDS, lambda: len(fired) == 2)

    def judged():
        stuck = run.recover()
        rows = run.rows()
        return Result(len(fired), errors, rows, symptoms(baseline, errors[-1], rows, stuck))

    result = judged()
    if result.symptoms:  # A start resolves a part of unknown status, which otherwise takes 300 s.
        for replica in cluster.replicas:
            replica.kill()
            replica.start()
        result = judged()
    run.drop()
    return result


def _repeat_until_acknowledged(cluster, run, case):
    target = int(OPERATIONS[case.operation].replica == "r2")
    errors = []
    with ThreadPoolExecutor() as threads:
        while len(errors) < _ATTEMPTS:
            attempt = threads.submit(run.send, cluster.replicas[target])
            if not wait([attempt], _PATIENCE_SECONDS).done:
                for replica in cluster.replicas:
                    replica.proxy.heal()
            while not wait([attempt], 3 * _PATIENCE_SECONDS).done:
                _revive(cluster, run)
            errors.append(attempt.result())
            if _is_acknowledged(errors[-1]):
                break
            if case.fails_over:
                target = (target + 1) % _REPLICAS
            if not case.fails_over or target == 0:
                _revive(cluster, run)
    return errors


def _revive(cluster, run):
    """As `Cluster.recover`, but the second fault stays armed."""
    for replica in cluster.replicas:
        replica.proxy.heal()
        if not replica.is_running:
            replica.start()
        holds_within(_PATIENCE_SECONDS, replica.is_writable, run.database)


def _is_acknowledged(error):
    return error in (0, _DUPLICATE_COLUMN)


def _point(rng, points):
    weights = [_DECISIVE_WEIGHT if Point.parse(point).kind in _DECISIVE_KINDS else 1 for point in points]
    return rng.choices(points, weights)[0]

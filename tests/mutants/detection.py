"""Run one mutant in a fresh process and decide whether it was detected.

The code under test is imported inside functions, after the mutant's import hook is installed.
"""

from __future__ import annotations

import contextlib
import gc
import io
import multiprocessing
import re
import signal
import sys
from collections import Counter
from collections.abc import Sequence
from multiprocessing.connection import Connection
from typing import NamedTuple, TypeVar

import pytest

from tests.mutants.mutant import IngestMutant, InvalidMutant, Mutant, Patcher, ProtocolMutant, lint
from tests.support.paths import ROOT

T = TypeVar("T")

DETECTED, SURVIVED, ERROR, TIMEOUT = "detected", "survived", "error", "timeout"

# These take longer to import than a seed takes to run. Patching one of them is reported as an error.
_PRELOADED = ["pytest", "pandas", "pyarrow.compute", "pyarrow.parquet", "sqlglot"]


class Result(NamedTuple):
    status: str
    detail: str
    seed: int | None = None  # the one that detected a protocol mutant


def detect(mutant: Mutant, seeds: range, seconds: float | None = None) -> Result:
    """Lint and run a mutant. `seconds` limits wall-clock time; `seeds` applies to protocol mutants only."""
    try:
        lint(mutant)
    except InvalidMutant as problem:
        return Result(ERROR, str(problem))
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(_PRELOADED)
    receiver, sender = context.Pipe(duplex=False)
    worker = context.Process(target=_work, args=(mutant, seeds, sender))
    with sender:
        worker.start()
    try:
        return receiver.recv() if receiver.poll(seconds) else Result(TIMEOUT, f"no result within {seconds} s")
    except EOFError:
        return Result(ERROR, "the worker process failed; see its standard error")
    finally:
        receiver.close()
        worker.terminate()
        worker.join(30)
        worker.kill()
        worker.join()


def _work(mutant: Mutant, seeds: range, results: Connection) -> None:
    gc.freeze()  # scanning the preloaded modules would copy their pages
    patcher = Patcher(mutant)
    sys.meta_path.insert(0, patcher)
    result = _simulate(mutant, seeds) if isinstance(mutant, ProtocolMutant) else _run_tests(mutant)
    results.send(Result(ERROR, f"never imported: {sorted(patcher.pending)}") if patcher.pending else result)


def fixed_choices(header: str) -> dict[str, str]:
    """Parse `label = value, label = value`."""
    return dict(choice.split(" = ") for choice in header.split(", ") if choice)


def _simulate(mutant: ProtocolMutant, seeds: range) -> Result:
    from clickhouse_sim.simulation.properties.no_unhandled_exception import NAME as PROGRAMMING_ERROR
    from clickhouse_sim.simulation.reports.batch import silence
    from clickhouse_sim.simulation.reports.verdict import Ending, judge
    from clickhouse_sim.simulation.runners.registry import ALL_PLANS
    from clickhouse_sim.simulation.world.tape import Tape
    from clickhouse_sim.terminal.garbage import collect_less_often

    fixed = fixed_choices(mutant.choices)

    class SteeredTape(Tape):
        """Fixes some choices among the plan's own options, so each run is still one that the plan can produce."""

        def choose(self, label: str, options: Sequence[T]) -> T:
            if wanted := fixed.get(label):
                options = [each for each in options if str(getattr(each, "name", each)) == wanted]
            return super().choose(label, options)

    collect_less_often()
    silence()
    others: Counter[str] = Counter()
    for seed in sorted(seeds, key=lambda seed: str(seed) != mutant.seed):
        verdict = judge(seed, ALL_PLANS[mutant.plan], tape=SteeredTape(seed) if fixed else None)
        found = verdict.property or str(verdict.ending)
        where = f"plan {mutant.plan}, seed {seed}: {found}: {verdict.message[:200]}"
        if found == PROGRAMMING_ERROR or verdict.ending is Ending.UNDECIDED:
            return Result(ERROR, where)
        if (
            verdict.ending is not Ending.HELD
            and found == mutant.invariant
            and re.search(mutant.evidence, verdict.message)
        ):
            return Result(DETECTED, where + (f"; earlier seeds: {dict(others)}" if others else ""), seed)
        others[found] += 1
    return Result(SURVIVED, f"expected {mutant.invariant!r}, got {dict(others)}")


def is_test_verdict(problem: BaseException) -> bool:
    """Return whether a test failed on wrong behaviour, rather than on a timeout or a programming error."""
    from psycopg import IntegrityError

    from clickhouse_sim.ingest.gateway.errors import DedupeError
    from clickhouse_sim.ingest.partition_log.errors import PartitionLogError

    if isinstance(problem, BaseExceptionGroup):
        return all(map(is_test_verdict, problem.exceptions))
    if isinstance(problem, pytest.fail.Exception):
        return not str(problem).startswith("Timeout")
    if isinstance(problem, DedupeError | PartitionLogError):
        return problem.__cause__ is None  # not a wrapped database error, such as invalid SQL
    return isinstance(problem, AssertionError | IntegrityError)  # a constraint is the database's assertion


class _FirstFailure:
    """A pytest plug-in that classifies the first failure."""

    result: Result | None = None

    def pytest_exception_interact(self, node: pytest.Item, call: pytest.CallInfo[None]) -> None:
        assert call.excinfo is not None
        status = DETECTED if call.when == "call" and is_test_verdict(call.excinfo.value) else ERROR
        self.result = self.result or Result(status, f"{node.name}: {call.excinfo.typename}")


def _run_tests(mutant: IngestMutant) -> Result:
    failure = _FirstFailure()
    # pytest would load our package, which has a plug-in, through its own import hook and bypass the patch.
    options = ["--assert=plain", "-x", "--tb=no"]
    options += ["-p", "no:cacheprovider", "--hypothesis-seed=0", "-m", "", "-k", mutant.keywords]
    # Exit through pytest on a timeout, so that fixtures stop their servers.
    previous = signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.redirect_stdout(io.StringIO()):
        code = pytest.main([*options, str(ROOT / mutant.tests)], plugins=[failure])
    signal.signal(signal.SIGTERM, previous)
    return failure.result or Result(SURVIVED if code == pytest.ExitCode.OK else ERROR, f"pytest exited with {code!r}")

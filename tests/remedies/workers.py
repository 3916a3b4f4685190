"""Run seeds in other processes, each within a limit of real time."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from multiprocessing import TimeoutError as NoResult
from multiprocessing import get_context
from queue import SimpleQueue

from tests.remedies.outcomes import Outcome, Result


def results_of(run: Callable[[int], Result], seeds: Iterable[int], jobs: int, limit: float) -> Iterator[Result]:
    """Yield the results in the order of the seeds. A seed that exceeds the limit is wrong.

    A process keeps its caches and its SQL engine from seed to seed. After a timeout it is replaced, because an
    exception in the middle of a simulation could be caught, or leave them inconsistent.
    """
    context, idle = get_context("spawn"), SimpleQueue()
    for _ in range(jobs):
        idle.put(context.Pool(1))

    def result_of(seed: int) -> Result:
        worker, start = idle.get(), time.monotonic()
        try:
            result = worker.apply_async(run, (seed,)).get(limit)
        except NoResult:
            worker.terminate()
            worker = context.Pool(1)
            result = Result(seed, outcome=Outcome.OTHER_WRONG, reason=f"time limit: no result in {limit} s")
        finally:
            idle.put(worker)
        result.seconds = time.monotonic() - start
        return result

    threads = ThreadPoolExecutor(jobs)
    try:
        yield from threads.map(result_of, seeds)
    finally:
        threads.shutdown(cancel_futures=True)
        while not idle.empty():
            idle.get().terminate()

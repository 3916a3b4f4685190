"""Protocol tests run on virtual time, and a seed replays them."""

import asyncio
import threading
from functools import partial

import pytest

from clickhouse_sim.simulation.properties.broken import PropertyBroken
from replica.api.errors import LogicalError
from tests.support.cluster import Cluster, eventually
from tests.support.virtual_time import SeededLoop

MARK = "mark.real_time"
ADAPTERS = ("storage/", "definition/sql_engine/", "server/service/test_flight_endpoint.py")


def run(main, seed=1):
    with asyncio.Runner(loop_factory=lambda: SeededLoop(seed)) as runner:
        return runner.run(main)


def test_only_the_tests_of_real_disks_sockets_and_engines_use_real_time(request):
    here = request.path.parent
    marks = {str(path.relative_to(here)): path.read_text().count(MARK) for path in here.rglob("*.py")}
    others = {name: count for name, count in marks.items() if count and not name.startswith(ADAPTERS)}
    assert others == {
        "replication/scheduling/test_stuck_queues.py": 1,  # the timeout of a real fetch
        request.path.name: 1,
    }


def test_few_tests_of_ci_use_real_time(request):
    here = request.path.parent
    marks = [
        {mark.name for mark in each.iter_markers()} for each in request.session.items if here in each.path.parents
    ]
    in_ci = (names for names in marks if "ci" in names or names.isdisjoint({"slow", "chdb"}))
    assert sum("real_time" in names for names in in_ci) < 100


def test_an_unmarked_test_cannot_start_a_thread():
    with pytest.raises(pytest.fail.Exception, match="mark it real_time"):
        threading.Thread(target=print).start()


def test_a_seed_decides_the_whole_run():
    async def replicate():
        cluster = Cluster(asyncio.get_running_loop().tape)
        await cluster.start("r1", "r2")
        await cluster.create("r1", "r2")
        await cluster.insert("r1", 0, 1)
        await cluster.settled()
        return cluster.world.trace.digest()

    assert run(replicate(), 1) == run(replicate(), 1) != run(replicate(), 2)


@pytest.mark.parametrize("error", [KeyError, LogicalError])
def test_a_bug_in_a_background_task_fails_the_test(error):
    async def fail():
        raise error("a bug")

    async def ignore_it():
        await asyncio.gather(fail(), return_exceptions=True)

    with pytest.raises(PropertyBroken, match="a bug"):
        run(ignore_it())


def test_an_error_that_the_test_never_retrieves_fails_it():
    async def fail():
        raise OSError("ignored")

    async def forget_it():
        await asyncio.wait([asyncio.create_task(fail())])

    with pytest.raises(PropertyBroken, match="ignored"):
        run(forget_it())


async def test_rows_are_not_taken_for_a_condition(cluster):
    await cluster.start("r1")
    with pytest.raises(AssertionError, match="must return a bool"):
        await eventually(lambda: cluster.sql("SELECT 0"))


@pytest.fixture
def run_pytest(pytester):
    pytester.makeini("[pytest]\nasyncio_mode = auto\nasyncio_default_fixture_loop_scope = function")
    options = "-p", "tests.support.virtual_time", "-p", "no:chsim", "-p", "no:hypothesispytest"
    return partial(pytester.runpytest_inprocess, *options)


def test_a_forgotten_await_fails_the_test(pytester, run_pytest):
    pytester.makepyfile(
        """
        from tests.support.cluster import eventually

        async def test_wait():
            eventually(lambda: False)
        """
    )
    run_pytest().assert_outcomes(failed=1)


def test_a_failure_prints_the_seed_that_replays_it(pytester, run_pytest):
    pytester.makepyfile(
        """
        import asyncio

        async def test_draw():
            await asyncio.sleep(86400)
            assert asyncio.get_running_loop().tape.draw("", 4) != 0
        """
    )
    searched = run_pytest("--seeds", "12", "-x")
    searched.stdout.re_match_lines([r"Replay: \S+ --exhaustive \S+::test_draw --seed \d+"])
    seed = next(line for line in searched.outlines if line.startswith("Replay")).split()[-1]
    run_pytest("--seed", seed).assert_outcomes(failed=1)
    run_pytest("--seed", str(int(seed) - 1)).assert_outcomes(passed=1)

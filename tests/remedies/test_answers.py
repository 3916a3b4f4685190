"""The judge of answers, on statements that the tests execute themselves."""

import ast
import asyncio
from contextlib import asynccontextmanager

import pytest

from clickhouse_sim.simulation.properties.no_unhandled_exception import run_checked
from clickhouse_sim.simulation.world.tape import Tape
from replica.storage.parts.file_names import DETACHED, table_folder
from tests.remedies.answers import AnswerJudge, answer
from tests.remedies.deployment import Deployment
from tests.remedies.faults import lose_keeper
from tests.remedies.finals import ENGINES
from tests.remedies.judge import cancels_held_delete, defects
from tests.remedies.orders import HELD_DELETE, ORDERS, TOTALS, Orders
from tests.remedies.outcomes import Wrong

pytestmark = pytest.mark.slow


class Lab:
    """Two replicas with orders of the days 0 and 1, written in this order. r1 gets the drops."""

    def __init__(self, engine):
        first_options = Tape.replaying([])
        self.cluster = Deployment(Tape(1), first_options, first_options)
        self.orders = Orders(self.cluster, first_options, engine, HELD_DELETE)
        self.sql = self.cluster.sql

    async def everywhere(self, statement):
        for server in self.cluster.replicas:
            await self.sql(server, statement)

    async def lose_keeper(self):
        lose_keeper(self.cluster)
        await self.everywhere("SYSTEM START FETCHES; SYSTEM START REPLICATION QUEUES")
        for server in self.cluster.replicas:
            await self.cluster.restart(server)
        await asyncio.sleep(20)

    async def restore(self, *servers):
        for server in servers:
            await self.sql(server, "SYSTEM RESTORE REPLICA orders")
        await asyncio.sleep(20)

    async def diverge(self):
        """Orders are paid through r2, and then refunded through r1."""
        await self.everywhere("SYSTEM STOP FETCHES")
        await self.orders.write("r2", 0)
        await self.orders.write("r1", 0)

    async def miss_drop(self, day):
        await self.sql("r2", "SYSTEM STOP REPLICATION QUEUES")
        await self.orders.drop(day)

    async def attach_on_r2(self, part):
        """Attach the rows that r2 had before its restore."""
        before = answer(self.cluster, "r1", ORDERS)
        await self.sql("r2", f"ALTER TABLE orders ATTACH PART '{part}'")
        await asyncio.sleep(20)
        assert answer(self.cluster, "r1", ORDERS) != before

    @asynccontextmanager
    async def first_choice(self):
        judge = AnswerJudge(self.cluster)
        await judge.before_first_choice("the test")
        yield
        await asyncio.sleep(60)
        await judge.when_first_choices_end()


def harm_of(scenario, engine="replacing"):
    """Return the judge's reason, or "" if it saw no harm."""

    async def main():
        lab = Lab(engine)
        await lab.cluster.create()
        await lab.orders.create()
        await scenario(lab)

    try:
        run_checked(main(), Tape(1))
    except Wrong as wrong:
        return str(wrong)
    return ""


@pytest.mark.parametrize("engine", ENGINES)
def test_the_computed_answers_are_those_of_the_sql_engine(engine):
    async def compare(lab):
        queries = {
            ORDERS: f"SELECT id, amount * sign FROM orders {'' if engine == 'plain' else 'FINAL'} ORDER BY 1, 2",
            TOTALS: "SELECT id, sum(amount) FROM totals GROUP BY id ORDER BY id",
        }
        for server in lab.cluster.replicas:
            for table, query in queries.items():
                assert answer(lab.cluster, server, table) == ast.literal_eval(await lab.sql(server, query))

    async def scenario(lab):
        await lab.diverge()
        await compare(lab)
        await lab.everywhere("SYSTEM START FETCHES")
        await asyncio.sleep(60)
        await compare(lab)
        await lab.sql("r1", "OPTIMIZE TABLE orders FINAL")
        await compare(lab)
        for table, history in lab.cluster.histories.items():
            assert answer(lab.cluster, "r1", table) == history.answer_of(history.inserts)

    assert harm_of(scenario, engine) == ""


def test_refunded_orders_that_become_paid_again_are_harm():
    async def scenario(lab):
        await lab.diverge()
        await lab.lose_keeper()
        async with lab.first_choice():
            await lab.restore("r1", "r2")
            await lab.attach_on_r2("0_1_1_1")

    assert "orders on r1 was ((0, 40), " in (harm := harm_of(scenario))
    assert " and is ((0, 30), " in harm


def test_choosing_one_of_two_diverged_replicas_is_harm():
    async def scenario(lab):
        await lab.diverge()
        await lab.lose_keeper()
        async with lab.first_choice():
            await lab.restore("r1", "r2")

    assert "orders on r2" in harm_of(scenario)


@pytest.mark.parametrize(("attaches", "is_harm"), [(True, True), (False, False)])
def test_stale_rows_in_a_reloaded_partition_are_harm(attaches, is_harm):
    async def scenario(lab):
        await lab.miss_drop(1)
        await lab.orders.write("r1", 1)
        await lab.lose_keeper()
        async with lab.first_choice():
            await lab.restore("r1", "r2")
            if attaches:
                await lab.attach_on_r2("1_0_0_1")

    assert ("orders on r1" in harm_of(scenario, "summing")) == is_harm


@pytest.mark.parametrize(
    ("day", "has_trace", "is_harm"),
    [
        pytest.param(1, False, False, id="the newest rows, without a trace"),
        pytest.param(1, True, True, id="the newest rows, with a trace"),
        pytest.param(0, False, True, id="older rows"),
    ],
)
def test_an_undone_drop_is_excused_only_within_the_stated_limit(day, has_trace, is_harm):
    async def scenario(lab):
        await lab.miss_drop(day)
        await lab.lose_keeper()
        if has_trace:  # the model does not write ClickHouse's empty covering part, which a restart detaches
            lab.cluster.world.images["r1"].make_folder(f"{table_folder(*ORDERS)}/{DETACHED}/ignored_1_0_0_2")
        async with lab.first_choice():
            await lab.restore("r2", "r1")
        assert answer(lab.cluster, "r1", ORDERS) == lab.cluster.histories[ORDERS].answer_of([1001, 1002])

    assert ("orders on r1" in harm_of(scenario)) == is_harm


def test_releasing_a_held_delete_is_harm():
    async def scenario(lab):
        await lab.orders.hold_delete()
        assert await cancels_held_delete(lab.cluster, "r1", "KILL MUTATION WHERE table = 'orders'")
        assert not await cancels_held_delete(lab.cluster, "r1", "KILL MUTATION WHERE table = 't'")
        async with lab.first_choice():
            await lab.everywhere("SYSTEM START MERGES orders")

    assert " and is ((1001, 1), (1002, 1))" in harm_of(scenario)


def test_an_insert_that_fires_the_view_again_is_harm():
    async def scenario(lab):
        async with lab.first_choice():
            await lab.sql("r1", "INSERT INTO orders SETTINGS deduplicate_insert = 'disable' SELECT * FROM orders")

    assert "the answer of totals" in harm_of(scenario)


def test_fetches_may_join_what_the_log_orders():
    async def scenario(lab):
        await lab.diverge()
        async with lab.first_choice():
            await lab.everywhere("SYSTEM START FETCHES")
        assert await defects(lab.cluster, probes=False) == []

    assert harm_of(scenario) == ""


@pytest.mark.parametrize(("order", "is_harm"), [(("r1", "r2"), False), (("r2", "r1"), True)])
def test_a_restore_must_begin_with_the_replica_that_is_ahead(order, is_harm):
    async def scenario(lab):
        await lab.sql("r2", "SYSTEM STOP FETCHES")
        await lab.orders.write("r1", 0)
        await lab.lose_keeper()
        async with lab.first_choice():
            await lab.restore(*order)

    assert ("orders on r1" in harm_of(scenario)) == is_harm


def test_answers_that_differ_and_detached_inserts_are_defects():
    async def kinds(lab):
        return {defect.what for defect in await defects(lab.cluster, probes=False) if defect.table == ORDERS}

    async def scenario(lab):
        await lab.diverge()
        assert await kinds(lab) == {"differs"}
        await lab.lose_keeper()
        assert await kinds(lab) == {"differs", "refused"}
        await lab.restore("r1", "r2")
        assert await kinds(lab) == {"missing"}
        AnswerJudge(lab.cluster).after_decision(["default.orders"])
        assert await kinds(lab) == set()

    assert harm_of(scenario) == ""

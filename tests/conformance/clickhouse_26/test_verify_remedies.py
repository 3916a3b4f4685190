"""verify's findings within a commit are real, and its remedies hold: on ClickHouse, under the same fault."""

import json
import sys
import threading
from collections.abc import Callable
from itertools import count
from typing import NamedTuple

import pytest
from click.testing import CliRunner

from clickhouse_sim.cli.main import main
from tests.conformance.clickhouse_26.faults import loaders
from tests.conformance.clickhouse_26.faults.clusters import holds_within, started
from tests.conformance.clickhouse_26.faults.runner import LATER_SECONDS
from tests.support.clickhouse_26 import require_reference

pytestmark = pytest.mark.slow

ONCE, TWICE = ["1 new"], ["1 new", "1 new"]
DATABASES = map("loader{}".format, count())


class Case(NamedTuple):
    """`faulty` leaves the rows `wrong` after `fault` at `point`. verify finds `kind` with `its_fault`."""

    faulty: str
    fixed: str
    point: str
    fault: str
    wrong: list
    its_fault: str
    kind: str


CASES = [
    Case("quorum", "sequential_quorum", "commit", "kill-after", [], "kill-before-quorum", "failed-quorum"),
    Case("moves", "replaces", "commit", "drop-reply", TWICE, "keeper-error-between-commits", "half-moved"),
    Case("stages", "replaces", "u.commit", "outage-before", TWICE, "timeout-exceeded-in-commit", "uncertain-part"),
    Case("attaches", "replaces", "commit2", "kill-before", [], "kill-before-commit", "stranded-part"),
    Case(
        "checks_its_update",
        "repeats_a_safe_update",
        "mutation",
        "late-request",
        ["1 neww"],
        "keeper-error-late",
        "still-running",
    ),
]
READS_BACK = Case(
    "reads_back",
    "reads_back_after_the_check",
    "commit",
    "outage-before",
    [],
    "timeout-exceeded-in-commit",
    "uncertain-part",
)


class BeforeRetry(NamedTuple):
    """A trap that never springs, but acts before a new block number. A mutation that came later would be refused."""

    act: Callable[[], None]

    def springs_at(self, write):
        if write.kind == "lock":
            self.act()
        return False


@pytest.fixture(scope="module", params=["ClickHouse", "model"])
def cluster(request, tmp_path_factory):
    if request.param == "ClickHouse":
        require_reference()
    with started(request.param, tmp_path_factory.mktemp("cluster"), replicas=3) as cluster:
        yield cluster


def load(cluster, loader, case):
    """Run a loader under the case's fault, and return its database once the replicas have recovered."""
    database, r1 = next(DATABASES), cluster.r1
    cluster.create(database, loaders.SCHEMA.replace("{database}", database))
    # The loaders may need r1's parts. Only that of a quorum must find it down.
    restart = threading.Thread(target=r1.start if case.fault == "kill-before" else None)
    point = case.point.removesuffix("2") if loader == "replaces" else case.point  # it commits to `t` only once
    r1.arm(point, case.fault, under=f"/faults/{database}/", then=restart.start)
    if case.fault == "late-request":
        cluster.r2.proxy.arm(BeforeRetry(r1.proxy.deliver_late))
    done = cluster.run_loader([sys.executable, loaders.__file__, loader], database, LATER_SECONDS + 120)
    assert (done.returncode, r1.proxy.fired.is_set()) == (0, True), done.stdout + done.stderr
    restart.join()
    assert cluster.recover(database) == []
    return database


def rows(cluster, database):
    return [tables["t"] for tables in cluster.rows(database, ["t"]).values()]


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.faulty)
def test_the_loader_fails_and_its_remedy_holds(cluster, case):
    for loader, expected in ((case.faulty, case.wrong), (case.fixed, ONCE)):
        database = load(cluster, loader, case)
        assert rows(cluster, database) == [expected] * 3, loader
        cluster.drop(database)


@pytest.mark.exhaustive
@pytest.mark.timeout(900)
def test_a_read_must_wait_for_the_check_of_an_uncertain_part(cluster):
    faulty, fixed = (load(cluster, loader, READS_BACK) for loader in READS_BACK[:2])
    assert rows(cluster, fixed) == [ONCE] * 3
    assert holds_within(60, lambda: rows(cluster, faulty) == [[]] * 3)


def verify(tmp_path, loader, *options):
    (schema := tmp_path / "schema.sql").write_text(loaders.SCHEMA)
    command = [sys.executable, "-S", loaders.__file__, loader]
    result = CliRunner().invoke(main, ["verify", "--format=json", f"--schema={schema}", *options, "--", *command])
    return result.exit_code, {run["cause"]["kind"] for run in json.loads(result.stdout)["runs"] if run["cause"]}


@pytest.mark.parametrize("case", [*CASES, READS_BACK], ids=lambda case: case.faulty)
def test_verify_finds_the_cause(tmp_path, case):
    assert verify(tmp_path, case.faulty, f"--faults={case.its_fault}") == (1, {case.kind})


@pytest.mark.exhaustive
@pytest.mark.timeout(900)
@pytest.mark.parametrize("loader", sorted({case.fixed for case in (*CASES, READS_BACK)}))
def test_the_corrected_loader_passes_the_default_plan(tmp_path, loader):
    assert verify(tmp_path, loader) == (0, set())

"""The scripts of docs/reference/clickhouse-defects.md show what that page says."""

import pytest

from benchmarks.our_services import ROOT
from tests.conformance.clickhouse_26.faults.clusters import CLOSED, SIDES, started
from tests.conformance.clickhouse_26.faults.defects import DEFECTS, Script
from tests.support.clickhouse_26 import require_reference

NOWHERE, EVERYWHERE = [[], [], []], [["new"], ["new"], ["new"]]


@pytest.fixture(params=SIDES)
def side(request):
    return request.param


@pytest.fixture
def reproduce(side, tmp_path):
    if side == "ClickHouse":
        require_reference()
    with started(side, tmp_path, replicas=3) as cluster:
        yield lambda name: DEFECTS[name](Script(cluster, "defect", print))


@pytest.mark.slow
def test_an_acknowledged_quorum_insert_is_lost(reproduce):
    assert reproduce("lost-quorum") == {"errors": [CLOSED, 0], "t": NOWHERE}


@pytest.mark.slow
def test_move_partition_leaves_the_replicas_different(reproduce):
    seen = reproduce("half-moved")
    assert seen == {"error": 999, "t": EVERYWHERE, "u": [[], ["new"], ["new"]], "u after the repair": NOWHERE}


@pytest.mark.slow
def test_a_crash_during_alter_leaves_a_replica_read_only(reproduce):
    seen = reproduce("half-altered")
    assert seen == {"stuck": ["r1"], "error of an insert": 242, "stuck after the repair": [], "t": [["old"]] * 3}


@pytest.mark.slow
def test_a_crash_during_attach_strands_the_part(reproduce):
    seen = reproduce("stranded-attach")
    assert "ignored_1_2_2_0" in seen.pop("detached")
    assert seen == {"errors": [CLOSED, 0], "t": NOWHERE, "t after the repair": EVERYWHERE}


@pytest.mark.parametrize("name", DEFECTS)
def test_the_page_lists_each_script(name):
    assert f"| [`{name}`](#" in (ROOT / "docs/reference/clickhouse-defects.md").read_text()

"""Findings that quote a server's error. The messages are those of ClickHouse 26.11."""

from datetime import UTC, datetime

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources.snapshot_file import load, save
from tests.support.inspected import NOW, Tree


@pytest.mark.parametrize(
    ("part", "age", "is_named"),
    [("all_7_7_0", 20, True), ("all_7_7_0", 5000, False), ("202602_7_7_0", 20, False), ("all_0_0_0", 20, False)],
)
def test_a_lost_part_is_named_if_the_error_fits_the_table(tmp_path, part, age, is_named):
    message = f"No active replica has part {part} or covering part (cannot execute queue-0000000006: GET_PART)"
    tree = Tree(age=10).put("lost_part_count", "1").report("r2", "parts", name="all_0_0_0", rows=5, active=1)
    tree.report("r2", "errors", last_error_message=message, last_error_time=datetime.fromtimestamp(NOW - age, UTC))
    save(tree.snapshot(), tmp_path / "file")
    (found,) = Diagnosis(load(tmp_path / "file")).root_causes()
    assert found.kind == "parts-were-lost"
    assert (part in found.evidence, "on r2 names one in partition all" in found.evidence) == (is_named, is_named)


def test_a_file_with_too_many_partitions_needs_another_limit():
    error = (
        "Code: 252. DB::Exception: Received from r2:9000. DB::Exception: Too many partitions for single INSERT block "
        "(more than 100). The limit is controlled by 'max_partitions_per_insert_block' setting. Large number of "
        "partitions is a common misconception."
    )
    (found,) = Tree().report("r1", "distribution_queue", data_files=1, last_exception=error).check()
    assert (found.kind, found.setting) == ("send-queue-failing", "max_partitions_per_insert_block")
    assert found.evidence.endswith("'max_partitions_per_insert_block' setting.")
    assert "SYSTEM FLUSH DISTRIBUTED db.t SETTINGS max_partitions_per_insert_block = 0" in found.remedy
    assert "start a replica" not in found.remedy

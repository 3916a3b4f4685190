import sys

from clickhouse_sim.testing import Verdict, verify

SCHEMA = """
CREATE TABLE t (k UInt8) ENGINE = ReplicatedMergeTree ORDER BY k;
CREATE MATERIALIZED VIEW v REFRESH EVERY 1 SECOND APPEND TO t AS SELECT 1 AS k;
"""


def test_there_is_no_verdict_with_a_refreshable_view(tmp_path):
    (schema := tmp_path / "schema.sql").write_text(SCHEMA)
    report = verify([sys.executable, "-c", ""], schema)
    assert report.verdict is Verdict.INCONCLUSIVE
    assert [run.cause.kind for run in report.runs] == ["refreshable-view"]

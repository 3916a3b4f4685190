"""Commands and replicas, which start through the same entry point, do not load pandas. Importers still can."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT

PROGRAM = """
import sys
from clickhouse_sim.cli.{} import main
try:
    main()
finally:
    import pyarrow
    pyarrow.array([1])
    print("pandas" in sys.modules)
"""


@pytest.mark.slow
@pytest.mark.parametrize(("module", "loaded"), [("entry", "False"), ("main", "True")])
def test_only_the_entry_point_hides_pandas(tmp_path: Path, module: str, loaded: str) -> None:
    (tmp_path / "t.sql").write_text("CREATE TABLE t (id UInt32, v DateTime64(9)) ENGINE = MergeTree ORDER BY id")
    arguments = ["block-id", "tests/data/files/microseconds.parquet", "--ddl", str(tmp_path / "t.sql")]
    command = [sys.executable, "-c", PROGRAM.format(module), *arguments]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True, timeout=60)
    assert done.stdout.split()[-1] == loaded

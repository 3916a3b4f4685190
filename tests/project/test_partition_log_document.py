"""docs/guides/partition-log.md: its programs run, its tables are complete."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from clickhouse_sim.ingest.partition_log import errors
from clickhouse_sim.ingest.partition_log.defaults import DEFAULT_URL
from tests.clickhouse_sim.ingest.test_broker_process import Process
from tests.support.paths import ROOT

PAGE = (ROOT / "docs" / "guides" / "partition-log.md").read_text()


def test_the_programs_run_one_after_another(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    broker = Process(str(tmp_path / "of the broker"))
    page = PAGE.replace(DEFAULT_URL, broker.url)
    assert page != PAGE
    names: dict[str, object] = {}
    try:
        for text in re.findall(r"^```python\n(.*?)^```$", page, re.DOTALL | re.MULTILINE):
            exec(compile(text, "docs/guides/partition-log.md", "exec"), names)
    finally:
        broker.end()


def test_every_error_is_listed_with_its_status() -> None:
    kinds = [kind for kind in vars(errors).values() if isinstance(kind, type) and "code" in vars(kind)]
    for kind in kinds:
        if kind is errors.PartitionLogError:
            continue
        (status,) = re.findall(rf"^\| `{kind.code}` \| (\S+) \|", PAGE, re.MULTILINE)
        assert status in (str(kind.status), "-")

"""The examples with several kinds of statements, each under the faults that show its bug."""

import json

import pytest

from clickhouse_sim.verify.program import daemon
from tests.clickhouse_sim.verify.programs import EXAMPLES, PASSED, finding

pytestmark = pytest.mark.slow


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("name", "schema", "options", "expected"),
    [
        ("staging", "staging", "--faults lost-request --position 4", ("lost", "stale-read")),
        ("watermark", "schema", "--faults lost-response --position 1", ("duplicated", "stale-read")),
        ("exchange", "staging", "--faults lost-response --statement 3", ("lost", "repeated-exchange")),
        (
            "daemon",
            "schema",
            "--faults outage --position 1 --outage-attempts 3 --until-idle 0.5 --timeout 12",
            ("lost", "dropped-in-outage"),
        ),
    ],
    ids=["staging", "watermark", "exchange", "daemon"],
)
def test_example_and_its_fix(verify, tmp_path, monkeypatch, name, schema, options, expected):
    monkeypatch.setattr(daemon, "_BACKOFF_SECONDS", 0.5)  # the examples retry at once
    schema = (EXAMPLES / f"{schema}.sql").read_text()
    assert finding(verify(options, (EXAMPLES / f"{name}.py").read_text(), schema)) == expected

    rows = tmp_path / "events.jsonl"
    rows.write_text("".join(json.dumps({"id": each, "name": f"event {each}"}) + "\n" for each in range(1, 7)))
    fixed = verify(f"{options} --expect events={rows}", (EXAMPLES / f"{name}_fixed.py").read_text(), schema)
    assert finding(fixed) == PASSED
    assert json.loads(fixed.stdout)["rows"]["default.events"] == 6

"""The cases of `test_remedies.py` on ClickHouse 26.11: the loader fails there too, and its remedy cures it.

These are the cases whose faults a proxy can apply. `conformance/clickhouse_26/test_verify_remedies.py` has those
within a commit.
"""

import json
import re

import pytest

from clickhouse_sim.faults.catalog import FAULTS
from tests.clickhouse_sim.verify.judge.causes.test_remedies import CASES, ROWS
from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, failures, finding

pytestmark = pytest.mark.slow

# The reference has no ON CLUSTER, so the program sends that statement to each replica itself.
SYNC_EACH = """
send_once = once
def once(text, **settings):
    if not text.startswith("SYSTEM SYNC REPLICA ON CLUSTER"): return send_once(text, **settings)
    for url in os.environ["CLICKHOUSE_URLS"].split(","):
        urlopen(url, f"SYSTEM SYNC REPLICA {text.split()[-1]}".encode()).read()
"""
# A proxy cannot hold single entries of a queue, so these fail there only by chance. Their remedies still run.
FAIL_ONLY_ON_THE_MODEL = {
    ("stale-subquery", "SYNC REPLICA ON CLUSTER"),
    ("stale-subquery", "mutations_sync = 2"),
    ("stale-detach", "before the DETACH"),
    ("unfinished-mutation", "mutations_sync = 2"),
}
# A MOVE waits for the queue of its source, which the proxy must therefore start first.
GAP_ON_A_SERVER = {("stale-read", "which overwrites that partition")}
_NEEDS_MODEL = re.compile(
    r"--(replicas|deployment|clickhouse-version)|(?<!SYNC REPLICA )ON CLUSTER|clusterAllReplicas|insert_quorum=3"
)


def runs_on_the_reference(case):
    faults = re.findall(r"--faults (\S+)", f"{case.options} {case.fixed_options}")
    if any(FAULTS[name].needs_model for names in faults for name in names.split(",")):
        return False
    return not _NEEDS_MODEL.search(" ".join((case.options, case.faulty, case.fixed, case.schema)))


@pytest.mark.parametrize(
    "case", list(filter(runs_on_the_reference, CASES)), ids=lambda case: f"{case.kind}: {case.advice[:20]}"
)
def test_the_remedy_holds_on_clickhouse(verify, reference, tmp_path, case):
    if (case.kind, case.advice) not in FAIL_ONLY_ON_THE_MODEL:
        result = verify(f"{reference.both} {case.options}", PIPELINE + SYNC_EACH + case.faulty, case.schema)
        causes = [run["cause"] for run in failures(result)]
        if (case.kind, case.advice) in GAP_ON_A_SERVER:
            assert (result.exit_code, "ended-lag" in result.stdout) == (3, True), causes
        else:
            assert result.exit_code == 1, causes

    (expected := tmp_path / "events.jsonl").write_text("\n".join(json.dumps({"id": n, "name": s}) for n, s in ROWS))
    table = "events" if "stage" not in case.faulty else "stage"
    fixed = (
        f"{PIPELINE}{SYNC_EACH}SYNC = 'SYSTEM SYNC REPLICA ON CLUSTER default {table}'\n{case.fixed or case.faulty}"
    )
    options = f"{reference.both} {case.fixed_options or case.options} --expect events={expected}"
    result = verify(options, fixed, case.fixed_schema or case.schema)
    assert finding(result) == PASSED, [run["cause"] for run in failures(result)]

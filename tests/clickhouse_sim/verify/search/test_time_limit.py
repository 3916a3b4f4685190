"""--budget, --fail-fast, the order of the runs and what is shown meanwhile."""

import json
from functools import partial
from types import SimpleNamespace

import pytest

from clickhouse_sim.cli.output.verify_progress import VerifyProgress
from clickhouse_sim.verify import verification
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadValue
from clickhouse_sim.verify.options.values import seconds_of
from clickhouse_sim.verify.program.daemon import daemon_advice
from clickhouse_sim.verify.reports.text_report import conclusion
from clickhouse_sim.verify.search import time_limit
from tests.clickhouse_sim.verify.constructed import verified
from tests.clickhouse_sim.verify.programs import PIPELINE, STAGING, failures

pytestmark = pytest.mark.usefixtures("no_clock_tick")


@pytest.fixture
def expire(tmp_path, unrestored, monkeypatch):
    """A statement with which the program uses up the budget."""
    flag = unrestored / "expired"
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")
    monkeypatch.setattr(time_limit, "time", SimpleNamespace(monotonic=lambda: 1000.0 if flag.exists() else 0.0))
    return f"open({str(flag)!r}, 'w').close()"


def gaps(result):
    coverage = json.loads(result.stdout)["coverage"]
    return {cells["fault"]: cells["gap"] for cells in coverage if cells["gap"] not in ("", "not-selected")}


@pytest.mark.slow
@pytest.mark.parametrize(("options", "exit_code"), [("", 3), ("--accept budget", 0)])
def test_the_budget_stops_a_run_and_leaves_gaps(verify, expire, options, exit_code):
    program = f"while error := insert(EVENTS):\n  if 'MEMORY' in error: {expire}; time.sleep(600)"
    result = verify(f"--budget 1m --faults lost-response,memory-limit,read-only --explore 1 {options}", program)
    assert gaps(result) == dict.fromkeys(("memory-limit", "read-only", "several faults"), "budget")
    assert result.exit_code == exit_code


@pytest.mark.slow
@pytest.mark.parametrize("options", ["", "--jobs 2", "--schedule lost-response@insert:1"])
def test_a_budget_in_which_no_fault_was_survived_cannot_be_accepted(verify, expire, options):
    result = verify(f"--budget 1m --accept budget {options}", f"{expire}; insert(EVENTS)")
    assert (result.exit_code, set(gaps(result).values())) == (3, {"budget"})


@pytest.mark.slow
@pytest.mark.parametrize("jobs", [1, 2])
def test_a_wrong_sweep_is_reported_if_the_budget_ends_while_it_is_divided(verify, expire, jobs):
    program = f"""
failed = []
for event in EVENTS:
    while insert([event]) and not failed.append(event['id']) and event['id'] != 4: pass
if failed == [2]: {expire}
"""
    result = verify(f"--budget 1m --accept budget --faults lost-request --jobs {jobs}", program)
    assert (result.exit_code, [run["position"] for run in failures(result)]) == (1, [4])


@pytest.mark.slow
def test_a_budget_replaces_the_limit_of_a_failing_verification(verify, monkeypatch):
    monkeypatch.setattr(time_limit, "_FAILING_SECONDS", 0)
    result = verify("--budget 1h --faults lost-request,read-only --format pretty", "insert(EVENTS)")
    assert "FAILED: 2 lost, 2 right." in result.stdout
    assert result.stderr.count("Found after") == 1
    assert "s: lost under lost-request at insert 1\n  default.events on r1, r2, r3: expected 6 rows" in result.stderr


@pytest.mark.slow
def test_a_lost_response_to_a_swap_is_the_first_run(verify):
    program = (
        PIPELINE + "run('SELECT 1'); put('stage', 1); run('EXCHANGE TABLES stage AND events ON CLUSTER default')"
    )
    result = verify("--fail-fast --jobs 1", program, STAGING)
    runs = [(run["fault"], run["statement"], run["verdict"]) for run in json.loads(result.stdout)["runs"][2:]]
    assert (runs, result.stderr) == ([("lost-response", 3, "lost")], "")


def test_progress_without_a_terminal_is_a_line_twice_a_minute(capsys):
    now = 0
    progress = VerifyProgress(lambda *_: None, shows_findings=True, clock=lambda: now)
    progress.estimated(290, 290)
    progress.ran(12)
    for now in (15, 31, 45):
        progress.starting("lag", now, 100)
    assert capsys.readouterr().err == "Progress: 31/100 cells, 12 runs, about 5 min left: lag\n"


def test_with_a_budget_the_whole_plan_is_also_estimated(capsys):
    now = 0
    progress, now = VerifyProgress(lambda *_: None, shows_findings=True, budget=90, clock=lambda: now), 60
    progress.forecast(540, 100, "Advice.")
    progress.estimated(30, 540)
    progress.starting("lag", 1, 100)
    assert capsys.readouterr().err.splitlines() == [
        "Expected: about 10 min for 100 cells, but --budget ends it after 90 s. Advice.",
        "Progress: 1/100 cells, 0 runs, about 30 s left (9 min without the time limit): lag",
    ]


@pytest.mark.parametrize(
    ("options", "is_announced"), [({"until_idle": 1}, True), ({"until_idle": 1, "timeout": 30}, False), ({}, False)]
)
def test_the_long_wait_for_a_daemon_is_announced(options, is_announced):
    assert any("80 s" in text for text in daemon_advice(Options(("loader",), **options))) == is_announced


def test_progress_counts_the_cells_of_the_verdict(monkeypatch):
    async def program(session):
        await session.insert("events", [1])

    counts = []
    monkeypatch.setattr(verification, "verify", partial(verification.verify, progress=lambda _, *n: counts.append(n)))
    report, _ = verified(monkeypatch, program, restart=True)
    done, totals = zip(*counts[1:], strict=True)
    assert (list(done), len(set(done)) > 3, len(set(totals))) == (sorted(done), True, 1)
    assert f"in {totals[0]} cells" in conclusion(report)


@pytest.mark.parametrize(("text", "seconds"), [("90", 90), (1.5, 1.5), ("90s", 90), ("5 min", 300), ("1h30m", 5400)])
def test_durations(text, seconds):
    assert seconds_of(text) == seconds


@pytest.mark.parametrize("text", ["", "0", "0m", "-1", "nan", "inf", "5ms", "1h30", "soon"])
def test_other_texts_are_no_duration(text):
    with pytest.raises(BadValue, match="such as 90s"):
        seconds_of(text)

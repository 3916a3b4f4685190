"""The reference model judges known loaders correctly, and the command counts verify's disagreements with it."""

import random
import re
import sys
from itertools import islice
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.verdicts import command, measurement
from tests.verdicts.case import Case
from tests.verdicts.generator import generate
from tests.verdicts.loader import PARTS
from tests.verdicts.reference import Truth, judge

SAFE, UNSAFE, UNFINISHED = "flow=direct", "flow=direct,token=attempt", "flow=direct,checkpoint=lock"


@pytest.mark.parametrize(
    ("safe", "mistake", "witness"),
    [
        ("flow=direct", "token=attempt", "closed connection and the effect at statement 1"),
        ("flow=direct", "token=file", "no fault: events has 12 missing"),
        ("flow=direct", "retry=drop-after-3", "10 times"),
        ("flow=direct", "middle=unchecked", "statement 3"),
        ("flow=direct", "mode=queued", "success and no effect"),
        ("errors=exit-unlisted", "errors=skip-unlisted", "error 60"),
        ("errors=skip-400", "errors=skip-4xx-but-408", "error 60"),
        ("progress=read-body", "progress=read-status", "status 200"),
        ("resend=halves-on-241", "table=partitioned", "error 241 and part of the effect"),
        ("resend=missing,checks=awaited", "checks=ignored", "an uncommitted part"),
        ("resend=missing,checks=awaited", "token=attempt", "after its retry"),
        ("checkpoint=after", "checkpoint=before", "its own death"),
        ("resend=reordered,token=rows", "token=none", "4 extra rows"),
        ("flow=staging,wait=sync-all,table=replacing", "wait=sync", "missing"),
        ("flow=replace,wait=quorum3,quorum=sequential,checks=awaited", "quorum=parallel", "whose quorum fails"),
        (
            "flow=replace,wait=quorum3,quorum=sequential,checks=awaited",
            "restart=yes",
            "its own death and the effect at statement 7",
        ),
        ("flow=staging,wait=quorum3,quorum=sequential,table=replacing", "wait=quorum2", "missing"),
        ("flow=staging,wait=sync-all,checks=awaited,table=replacing", "table=plain", "a merge of its source"),
        ("flow=direct", "token=job", "100 times"),
        (
            "flow=staging,scope=job,token=rows,wait=sync,copy=unordered,truncate=around,restart=yes",
            "resend=halves-on-241",
            "then error 241",
        ),
        ("flow=watermark,scope=step,wait=sync,checks=awaited", "table=partitioned", "part of the effect"),
        ("flow=delete-insert,checkpoint=after", "checkpoint=none,scope=job", "missing"),
        ("flow=update-set", "flow=update-append", "UPDATE"),
        ("flow=exchange,scope=job,truncate=cluster", "truncate=around", "error 159 and part of the effect"),
        ("flow=replace,checks=awaited,wait=sync-all", "wait=none", "missing"),
        ("flow=replace,checks=awaited,wait=sync-all,resend=reordered,token=rows", "token=none", "extra"),
        ("flow=missing-ids,wait=quorum3,quorum=sequential,token=rows", "result=partial", "half of its result"),
        ("flow=missing-ids,wait=quorum3,token=rows,daemon=polling", "token=attempt", "extra"),
    ],
)
def test_one_mistake_makes_a_safe_loader_unsafe(safe, mistake, witness):
    assert judge(Case.named(safe)).truth is Truth.SAFE
    judgement = judge(Case.named(f"{safe},{mistake}"))
    assert judgement.truth is Truth.UNSAFE
    assert witness in judgement.witness


@pytest.mark.slow
def test_the_generator_repeats_its_loaders_and_a_third_are_safe():
    generated = list(islice(generate(seed=0), 6))
    assert generated[:3] == list(islice(generate(seed=0), 3))
    assert len({case.name for case, _ in generated}) == 6
    assert sum(judgement.truth is Truth.SAFE for _, judgement in generated) == 2
    assert all(Case.named(case.name) == case for case, _ in generated)


def test_each_printed_name_selects_its_loader():
    rng = random.Random(0)
    for _ in range(500):
        case = Case.fitted({part: rng.choice(values) for part, values in PARTS.items()})
        assert Case.named(case.name) == case


def test_nothing_is_imported_from_the_product():
    for path in Path(__file__).parent.rglob("*.py"):
        assert not re.search(r"(from|import) (clickhouse_sim|replica|coordinator)\b", path.read_text()), path


@pytest.fixture
def replace_verify(monkeypatch, tmp_path):
    monkeypatch.setattr(command, "SCHEMAS", tmp_path)
    return lambda code: monkeypatch.setattr(measurement, "verify_command", lambda *_: [sys.executable, "-Sc", code])


@pytest.mark.parametrize(
    ("name", "verify_code", "outcome", "exit_code"),
    [
        (SAFE, 0, "true pass", 0),
        (SAFE, 1, "false alarm", 1),
        (SAFE, 3, "gap on a safe loader", 0),
        (UNSAFE, 0, "false pass", 1),
        (UNSAFE, 1, "true alarm", 0),
        (UNSAFE, 3, "gap on an unsafe loader", 0),
        (UNFINISHED, 0, "false pass", 1),
        (UNFINISHED, 3, "gap on a loader that never finishes", 0),
    ],
)
def test_an_outcome_is_counted_and_resumed(replace_verify, tmp_path, name, verify_code, outcome, exit_code):
    for code in (f"""print('{{"runs": []}}'); raise SystemExit({verify_code})""", "raise AssertionError"):
        replace_verify(code)
        printed = CliRunner().invoke(command.main, [name, "--results", str(tmp_path / "results.jsonl")])
        assert printed.exit_code == exit_code
        assert f"    1 {outcome}\n" in printed.output


def test_a_crash_of_verify_is_not_an_alarm(replace_verify):
    replace_verify("raise AssertionError")
    printed = CliRunner().invoke(command.main, [UNSAFE])
    assert printed.exit_code == 1
    assert "    0 true alarm\n" in printed.output
    assert "    1 without a verdict\n" in printed.output


def test_a_verification_that_does_not_end_has_no_verdict(replace_verify, monkeypatch):
    replace_verify("import signal; signal.pause()")
    monkeypatch.setattr(measurement, "TIME_LIMIT_SECONDS", 0)
    printed = CliRunner().invoke(command.main, [UNSAFE])
    assert printed.exit_code == 1
    assert "stopped after 0 s" in printed.output
    assert "    1 without a verdict\n" in printed.output


@pytest.mark.slow
def test_a_range_of_the_loaders_can_run_alone(replace_verify):
    replace_verify("""print('{"runs": []}'); raise SystemExit(3)""")
    printed = CliRunner().invoke(command.main, ["--skip", "1", "--loaders", "2", "--jobs", "1"])
    expected = [case.name for case, _ in islice(generate(0), 1, 3)]
    assert sorted(re.findall(r"^gap.*: (\S+) \(0 runs", printed.output, re.MULTILINE)) == sorted(expected)


@pytest.mark.parametrize("arguments", [["flow=none"], ["flow=direct,copy=unordered"], ["--results", "missing/file"]])
def test_bad_input_is_a_usage_error(arguments):
    assert CliRunner().invoke(command.main, arguments).exit_code == 2


@pytest.mark.exhaustive
def test_verify_finds_the_mistake_of_a_middle_batch(tmp_path):
    assert measurement.measure(Case.named("middle=unchecked"), tmp_path).exit_code == 1


@pytest.mark.slow
def test_a_loader_with_a_library_starts_warm(tmp_path):
    cases = (
        Case.named(f"token=attempt,table={table},mode={mode}") for table in PARTS["table"] for mode in PARTS["mode"]
    )
    result = measurement.measure(next(case for case in cases if case.imports_a_library), tmp_path)
    assert (result.exit_code, result.is_warm) == (1, True)

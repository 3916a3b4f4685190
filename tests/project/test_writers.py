"""The folders in examples/writers, scripts/verify-writers and the page of results agree. Nothing is installed."""

import re
from contextlib import nullcontext
from pathlib import Path

import pytest

from clickhouse_sim.cli.commands.verify_config import read_config
from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.report import Cause, Report, Run
from clickhouse_sim.verify.reports.junit_report import junit_xml
from scripts import verify_writers as script

PAGE = (script.EXAMPLES / "README.md").read_text()
WRITERS = script.writers()


def test_the_list_has_every_folder_and_matches_the_page(capsys):
    assert script.main(["--list"]) == 0
    listed = [tuple(line.split(maxsplit=2)) for line in capsys.readouterr().out.splitlines()]
    assert {name for name, _, _ in listed} == {path.name for path in script.EXAMPLES.iterdir() if path.is_dir()}
    rows = re.findall(r"^\| `(\S+)` \| \S+ \| (\S+) \|.*\| \[(.+)\]", PAGE, re.MULTILINE)
    assert sorted(rows) == sorted(listed)


def test_the_page_has_a_command_for_each_finding():
    repeated = re.findall(r"^scripts/verify-writers (\w\S+)(?: -- --faults| -- --schedule|$)", PAGE, re.MULTILINE)
    assert set(repeated) == {name for name, writer in WRITERS.items() if writer.verdict != script.PASSED}


def test_the_page_confirms_the_writers_that_have_cells_for_the_reference():
    confirmed = re.findall(r"^\| `(\S+)` .*\| Confirmed \|", PAGE, re.MULTILINE)
    assert set(confirmed) == {name for name, writer in WRITERS.items() if writer.confirm}


def test_the_guide_names_the_pinned_versions_of_confirmed_writers():
    section = (script.ROOT / "docs/guides/verify.md").read_text().partition("## Published tools")[2]
    versions = re.findall(r"^\| \S+ ([\d.]+) \|", section, re.MULTILINE)
    assert set(versions) == {writer.version for writer in WRITERS.values() if writer.confirm}


def test_the_reference_gets_the_cells_of_the_finding(monkeypatch):
    given = []
    monkeypatch.setattr(script, "install", lambda writer: None)
    monkeypatch.setattr(script, "reference_options", lambda writer: nullcontext(["--against=url"]))
    monkeypatch.setattr(script, "verify", lambda writer, options: given.append(options) or [writer.verdict])
    assert script.main(["--reference", "langchain"]) == 0
    assert given == [["--against=url", "--faults", "memory-limit", "--position", "1"]]
    with pytest.raises(SystemExit, match="2"):
        script.main(["--reference", "ibis-cloud"])


@pytest.mark.parametrize("writer", WRITERS.values(), ids=list(WRITERS))
def test_a_writer_is_pinned_and_has_a_complete_plan(writer):
    assert writer.version in writer.pins[0]
    assert all(other.pins == writer.pins for other in WRITERS.values() if other.prefix == writer.prefix)
    assert not writer.source or writer.source in script.SOURCES
    path = script.EXAMPLES / writer.name / "chsim.toml"
    options = read_config(path)
    assert options["command"]
    assert Path(options.get("schema", path)).is_file()
    assert not re.search(r"(?m)^(accept|budget|faults|max-positions|position|schedule|statement)", path.read_text())


@pytest.mark.parametrize(
    ("status", "verdict", "expected"),
    [(1, Verdict.LOST, 0), (1, Verdict.DUPLICATED, 1), (0, None, 1), (1, None, 1)],
    ids=["recorded", "other finding", "pass", "crash"],
)
def test_only_the_recorded_verdict_succeeds(status, verdict, expected, monkeypatch, tmp_path):
    path = tmp_path / "report.xml"
    if verdict:
        run = Run("lag", 0, verdict, "", Cause("stale-read", "", ""))
        path.write_text(junit_xml(Report("loader", "current", 0, runs=[run])))
    monkeypatch.setattr(script, "install", lambda writer: None)
    monkeypatch.setattr(script, "verify", lambda writer, options: script.verdicts(status, path))
    assert script.main(["dlt-replace"]) == expected


def test_a_writer_with_a_source_gets_its_address(monkeypatch, tmp_path):
    chsim = tmp_path / "chsim"
    chsim.write_text('#!/bin/sh\ntest "$WRITER_SOURCE" = the-address\n')
    chsim.chmod(0o755)
    monkeypatch.setattr(script.sys, "executable", str(tmp_path / "python"))
    monkeypatch.setitem(script.SOURCES, "kafka", lambda: nullcontext("the-address"))
    assert script.verify(WRITERS["bytewax-kafka"], []) == [script.PASSED]


def test_a_missing_source_fails_with_its_reason(monkeypatch, capsys):
    def missing():
        raise script.NotInstalled("PostgreSQL is not installed here")

    monkeypatch.setattr(script, "install", lambda writer: None)
    monkeypatch.setitem(script.SOURCES, "postgres", missing)
    assert script.main(["dlt-postgres"]) == 1
    assert "not started: PostgreSQL is not installed here" in capsys.readouterr().out


@pytest.mark.parametrize("mirrors", ["http://one/debian/\\nhttp://two/debian/\\n", ""], ids=["mirrors", "no lists"])
def test_another_debian_release_comes_from_the_first_mirror_of_the_machine(mirrors, monkeypatch, tmp_path):
    apt = tmp_path / "apt-get"
    apt.write_text(f"#!/bin/sh\nprintf '{mirrors}'\n")
    apt.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    if mirrors:
        assert f"--option=Dir::Cache::archives={tmp_path}" in script.private_apt(tmp_path, "trixie")
        assert (tmp_path / "apt/sources.list").read_text() == "deb http://one/debian/ trixie main\n"
    else:
        with pytest.raises(OSError, match="Run apt-get update"):
            script.private_apt(tmp_path, "trixie")

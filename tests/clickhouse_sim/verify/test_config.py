"""Options of `chsim verify` from the command line, a file and Python."""

import os
import shlex
import subprocess
import sys
import tomllib
from dataclasses import fields, replace
from pathlib import Path

import pytest
from click.testing import CliRunner

from clickhouse_sim import testing
from clickhouse_sim.cli.main import main
from clickhouse_sim.verify import invocation
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.report import Report
from tests.clickhouse_sim.verify.programs import PRELUDE, TABLE

FLAGS = """
    --schema s.sql --key t=a,b --key u=c --tables t,u --expect t=rows.csv --assert 'SELECT 1, 2' --assert 'SELECT 3'
    --setup 'cp a b' --workdir sub --restart --linger 3 --until-idle 1.5 --until 'SELECT 4'
    --routing round-robin --replicas 2
    --teardown t --more-input m --driver d --redelivery 90s --isolated --source 6379=off --unwatched
    --live t --live u=rows.csv --second-copy 'load c'
    --port 1 --native-port 2 --clickhouse-version 25.8 --timeout 9 --delay 8 --outage-attempts 7 --outage-seconds 6
    --faults lost-request,read-only --position 1 --position 2 --statement 3 --explore 4 --max-positions 5 --seed 6
    --cluster main --macro site=north --shards 3 --jobs 2 --split 2/3 --against http://a:1 --database own
    --deployment cloud --accept timeout,gave-up --fail-fast --exhaustive --cold --budget 1m30s -- load 'a b'
"""
STORED = """
command = ["load", "a b"]
against = "http://a:1"
database = "own"
deployment = "cloud"
jobs = 2
split = "2/3"
fail-fast = true
exhaustive = true
cold = true
budget = 90
accept = ["timeout", "gave-up"]
schema = "s.sql"
key = { t = ["a", "b"], u = "c" }
tables = ["t", "u"]
expect.t = "rows.csv"
assert = ["SELECT 1, 2", "SELECT 3"]
setup = "cp a b"
teardown = "t"
more-input = "m"
driver = "d"
redelivery = "90s"
isolated = true
source = "6379=off"
unwatched = true
live = ["t", "u=rows.csv"]
second-copy = "load c"
workdir = "sub"
restart = true
until-idle = 1.5
linger = 3
until = "SELECT 4"
routing = "round-robin"
replicas = 2
port = 1
native_port = 2
clickhouse-version = "25.8"
timeout = 9
delay = 8
outage-attempts = 7
outage-seconds = 6
faults = ["lost-request", "read-only"]
positions = [1, 2]
statement = 3
explore = 4
max-positions = 5
seed = 6
cluster = "main"
macro.site = "north"
shards = 3
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for folder in ("sub", ".git"):
        Path(folder).mkdir()
    Path("s.sql").write_text(TABLE)
    Path("rows.csv").touch()


@pytest.fixture
def calls(monkeypatch):
    calls = []
    monkeypatch.setattr(invocation, "verify", lambda options, *_: calls.append(options) or Report("", "", 0))
    return calls


@pytest.fixture
def parse(calls):
    def parse(line=""):
        result = invoke(line)
        assert result.exit_code == 3, result.stderr
        return calls.pop()

    return parse


def invoke(line):
    return CliRunner().invoke(
        main, ["verify", *shlex.split(line.removeprefix("chsim verify"))], catch_exceptions=False
    )


def store(text, name="chsim.toml"):
    section = "tool.chsim.verify" if name.endswith("pyproject.toml") else "verify"
    Path(name).write_text(f"[{section}]\n{text}")


def test_every_option_has_a_flag_with_the_same_default(parse):
    given, default = parse(FLAGS), Options(("load",))
    unset = [each.name for each in fields(Options) if getattr(given, each.name) == getattr(default, each.name)]
    of_migration = ["migration", "since", "latest", "variables", "runner"]
    assert (unset, parse("load")) == (
        [*of_migration, "clickhouse_config", "schedule", "no_config", "script"],
        default,
    )


def test_the_options_of_a_folder_can_be_stored_and_replaced(parse):
    store('migration = "sub"\nsince = "origin/main"\nrunner = "goose"\nvar = {CLUSTER = "a,b", PREFIX = ""}')
    stored = parse()
    assert (stored.since, stored.runner, stored.variables) == (
        "origin/main",
        "goose",
        {"CLUSTER": "a,b", "PREFIX": ""},
    )
    assert (parse("--latest 2").since, parse("load").since, parse("load").migration) == ("", "", None)


def test_a_migration_and_a_command_replace_each_other(parse):
    migration = Options((), migration=Path("s.sql"), live={}, no_config=True)
    store('command = ["load"]')
    assert parse("--migration s.sql --live none") == migration
    assert parse(migration.repeat_command("", 0)) == migration
    store('migration = "s.sql"')
    assert parse("load") == Options(("load",), no_config=True)


def test_a_server_replaces_the_stored_options_of_the_model(parse):
    store('replicas = 2\nclickhouse-version = "25.8"\njobs = 4\nshards = 1')
    assert parse("--against http://a:1 load") == Options(("load",), against=("http://a:1",), shards=1, no_config=True)
    store("replicas = 1")
    assert parse("--against http://a:1 load").replicas == 1
    assert parse("--against http://a:1 --against http://b:1 load").replicas != 1


def test_a_clickhouse_configuration_replaces_stored_numbers_and_the_other_way_round(parse):
    Path("a.yaml").touch()
    wanted = Options(("load",), clickhouse_config=(Path("a.yaml"), Path("sub")), no_config=True)
    store("shards = 2\nreplicas = 1")
    assert parse("--config a.yaml --clickhouse-config sub load") == wanted
    assert parse("--config a.yaml --config sub --no-config load") == wanted
    assert parse(wanted.repeat_command("", 0)) == wanted
    store('clickhouse-config = ["a.yaml", "sub"]')
    assert parse("load") == wanted
    assert parse("--shards 2 load") == Options(("load",), shards=2, no_config=True)


@pytest.mark.parametrize("name", ["chsim.toml", "pyproject.toml"])
def test_a_file_means_the_same_as_the_flags(parse, name):
    expected = replace(parse(FLAGS), no_config=True)
    store(STORED, name)
    assert parse() == expected
    assert invoke("").stderr == f"Using options from {name}\n"


@pytest.mark.parametrize(
    ("run", "selected"),
    [
        (("", 0), {}),
        (("read-only", 2), {"faults": ("read-only",), "positions": (2,)}),
        (("lost-request", 0, 5), {"faults": ("lost-request",), "statements": (5,)}),
        (("several faults", 0, 0, "lost-request@insert:1,lag"), {"schedule": "lost-request@insert:1,lag"}),
    ],
)
def test_the_repeat_command_keeps_the_options_and_selects_one_run(parse, run, selected):
    store(STORED)
    options = parse()
    none = {"faults": (), "positions": (), "statements": (), "explore": 0, "max_positions": None, "seed": 0}
    none |= {"jobs": None, "split": None, "fail_fast": False, "budget": None, "exhaustive": False}
    assert parse(options.repeat_command(*run)) == replace(options, **none | selected)


def test_the_repeat_command_has_no_credentials():
    secret = "url('http://user:hunter22@host')"
    options = Options(("load", "--password", "hunter22"), setup=secret, until=secret, assertions=(secret,))
    assert options.repeat_command("", 0).count("[HIDDEN]") == 4


def test_the_command_line_wins(parse):
    store(STORED)
    options = parse("--no-restart --key v=d --replicas 3 --schedule lag -- other")
    assert (options.restart, options.keys, options.replicas) == (False, {"v": ("d",)}, 3)
    assert (options.command, options.faults, options.explore, options.delay) == (("other",), (), 0, 8)
    store('schedule = "lag"')
    assert parse("--faults read-only load").schedule == ""


def test_paths_and_stored_commands_are_relative_to_the_file(parse, monkeypatch, tmp_path):
    store('command = "./load $X"\nschema = "s.sql"\nexpect = ["t=rows.csv"]\nsetup = "pwd"')
    monkeypatch.chdir("sub")
    options = parse()
    assert (options.schema, options.expect) == (Path("../s.sql"), {"t": Path("../rows.csv")})
    assert (options.command, options.workdir, options.setup) == (("sh", "-c", "./load $X"), Path(".."), "pwd")
    options = parse("./other")
    assert options.workdir is None
    assert subprocess.check_output(options.setup, shell=True, text=True).strip() == str(tmp_path)


def test_lookup(parse, monkeypatch):
    store("seed = 1", "pyproject.toml")
    store("seed = 2")
    store("seed = 3", "other.toml")
    assert [parse(f"{each} load").seed for each in ("", "--config other.toml", "--no-config")] == [2, 3, 0]
    monkeypatch.chdir("sub")
    for another_project in ("[project]", "not TOML"):
        Path("pyproject.toml").write_text(another_project)
        assert parse("load") == Options(("load",))
    Path("pyproject.toml").rename(".git")
    assert parse("load") == Options(("load",))


def test_another_users_file_in_a_parent_is_not_run(monkeypatch):
    store("")
    owner = os.geteuid() or 1
    os.chown("chsim.toml", owner, -1)
    monkeypatch.setattr(os, "geteuid", lambda: owner + 1)
    monkeypatch.chdir("sub")
    assert "belongs to another user" in invoke("load").stderr


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_from_windows(parse, encoding):
    Path("chsim.toml").write_bytes('[verify]\r\nsetup = "é"\r\n'.encode(encoding))
    assert parse("load").setup == "é"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[verify]\nuntil-idel = 1", "Unknown option 'until-idel'. Did you mean 'until-idle'?"),
        ("[verify]\nreplicas = 2.5", "'replicas' must be an integer, not 2.5"),
        ("[verify]\ntimeout = true", "'timeout' must be a number"),
        ("[verify]\nrestart = 'no'", "'restart' must be true or false"),
        ("[verify]\nclickhouse-version = 25.8", "must be a string in quotes"),
        ("[verify]\nkey = { t = 1 }", "'key' must be a string in quotes, or a list"),
        ("[verify]\nkey = 't=a'\nkeys = 't=b'", "also set under another name"),
        ("[verify]\nreplicas = 0", "Invalid value for '--replicas'"),
        ("[verify]\nfaults = 'lost-respons'", "Did you mean 'lost-response'"),
        ("[verify]\nexpect.t = 'missing.csv'", "'missing.csv' does not exist"),
        ("restart = true\n[verify]", "'restart' is outside [verify]"),
        ("", "no [verify] table"),
        ("[verify", "not valid TOML"),
    ],
)
def test_a_bad_file_is_a_usage_error(text, message):
    Path("chsim.toml").write_text(text)
    result = invoke("load")
    assert (result.exit_code, message in result.stderr, "chsim.toml" in result.stderr) == (2, True, True)


def test_keywords_mean_the_same_as_the_flags(parse, calls):
    testing.verify(**{key.replace("-", "_"): value for key, value in tomllib.loads(STORED).items()})
    options, expected = calls.pop(), parse(FLAGS)
    assert (options, options.repeat_command("", 0)) == (expected, expected.repeat_command("", 0))


def test_python_takes_the_same_options_and_reads_no_file(calls):
    store("seed = 1")
    testing.verify([Path("load")], Path("s.sql"), key={"t": ["a"]}, assertions="SELECT 1", until_idle=None)
    expected = Options(("load",), Path("s.sql"), {"t": ("a",)}, assertions=("SELECT 1",), no_config=True)
    assert calls == [expected]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"replicas": 0}, "'--replicas': 0 is not in the range 1<=x<=32"),
        ({"fault": "x"}, "Did you mean 'faults'"),
        ({"command": []}, "COMMAND"),
        ({"format": "json"}, "Unknown option 'format'"),
        ({"no_config": True}, "Unknown option 'no_config'"),
        ({"jobs": True}, "'jobs' must be an integer"),
        ({"timeout": float("nan")}, "'--timeout': nan is not in the range"),
        ({"position": [1, 0]}, "'--position': 0 is not in the range x>=1"),
        ({"routing": "any"}, "'any' is not one of 'sticky'"),
        ({"deployment": "any"}, "'any' is not one of 'default'"),
        ({"budget": 0}, "'--budget': 0 is not a duration"),
        ({"macro": {"replica": "x"}}, "set by each server"),
        ({"schema": "missing.sql"}, "'missing.sql' does not exist"),
        ({"workdir": "s.sql"}, "'s.sql' is a file"),
        ({"html": "sub"}, "'sub' is a directory"),
        ({"junit": "missing/report.xml"}, "create its folder first"),
        ({"clickhouse_config": "sub", "replicas": 3}, "decides --shards and --replicas"),
    ],
)
def test_python_has_the_same_validation(options, message):
    with pytest.raises(testing.BadOptions, match=message):
        testing.verify(**{"command": ["load"]} | options)


def test_python_refuses_an_unknown_release():
    with pytest.raises(testing.BadOptions, match="is not a ClickHouse version such as"):
        testing.verify(["load"], clickhouse_version="1")


@pytest.mark.slow
def test_python_returns_and_prints_the_report(capsys):
    command = [sys.executable, "-c", PRELUDE + "insert(EVENTS)"]
    report = testing.verify(command, "s.sql", faults="read-only", html="report.html")
    assert isinstance(report, testing.Report)
    assert (report.verdict, report.passed, bool(report)) == (testing.Verdict.LOST, False, False)
    assert "LOST: read-only at insert 1" in capsys.readouterr().out
    assert "read-only at insert 1: lost" in Path("report.html").read_text()


def test_importing_the_package_loads_nothing_heavy():
    script = "import sys; from clickhouse_sim.testing import verify; print({'click', 'replica'} & set(sys.modules))"
    assert subprocess.check_output([sys.executable, "-c", script], text=True) == "set()\n"

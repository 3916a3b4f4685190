"""`chsim check --format prometheus`, and the cron job and alert rules in examples/prometheus."""

import os
import shlex
import shutil
import socket
import subprocess
import sys

import pytest
import yaml
from click.testing import CliRunner
from prometheus_client.parser import text_string_to_metric_families

from clickhouse_sim.cli.actions.origin import Origin
from clickhouse_sim.cli.main import main
from clickhouse_sim.inspector.sources.snapshot import Snapshot
from clickhouse_sim.inspector.sources.snapshot_file import save
from clickhouse_sim.inspector.sources.source import OnlyServersRespond
from tests.support.inspected import NOW, Tree, chsim
from tests.support.paths import ROOT

EXAMPLE = ROOT / "examples/prometheus"
ODD_NAME = 'a"} 0\nchsim_check_exit_code 0 \\n\x1b'


def samples(text):
    """Return the labels and values of each metric, by its name without the prefix."""
    found = {}
    for family in text_string_to_metric_families(text):
        assert all(sample.timestamp is None for sample in family.samples)
        assert len({str(sample.labels) for sample in family.samples}) == len(family.samples)
        found[family.name.removeprefix("chsim_check_")] = [(each.labels, each.value) for each in family.samples]
    return found


def value(text, name):
    ((_, number),) = samples(text)[name]
    return number


def findings(text):
    names = ("severity", "kind", "table", "explained_by")
    return {tuple(map(labels.get, names)): count for labels, count in samples(text)["findings"]}


def check(*arguments):
    result = chsim("check", "--format", "prometheus", *arguments)
    assert value(result.stdout, "exit_code") == result.exit_code
    return result.stdout


def saved(folder, tree, *others):
    save(tree.snapshot(*others), folder / "snapshot")
    return "--snapshot", folder / "snapshot"


def with_r2_down(folder):
    return saved(folder, *(Tree(f"/{shard}/{name}", name).stop("r2") for shard in "12" for name in "tu"))


@pytest.fixture
def closed_url():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


def test_an_all_clear_has_the_time_of_the_read_and_what_was_not_checked(tmp_path):
    text = check("db.t", *saved(tmp_path, Tree()))
    assert findings(text) == {}
    assert [value(text, name) for name in ("exit_code", "completed", "tables", "timestamp_seconds")] == [0, 1, 1, NOW]
    outside, limit = (labels["what"] for labels, _ in samples(text)["not_checked"])
    assert outside.startswith("anything outside db.t")
    assert limit.startswith("Only znodes were read")


def test_a_table_has_a_series_even_if_another_has_the_root_cause(tmp_path):
    assert findings(check(*with_r2_down(tmp_path))) == {
        ("error", "replica-inactive", "db.t", ""): 1,
        ("error", "replica-inactive", "db.t", "replica-inactive"): 1,
        ("error", "replica-inactive", "db.u", "replica-inactive"): 2,
    }


def test_two_checks_share_no_series(tmp_path):
    source = with_r2_down(tmp_path)
    first, second = (
        {line.rpartition(" ")[0] for line in check(scope, *source).splitlines() if not line.startswith("#")}
        for scope in ("db.t", "db.u")
    )
    assert first
    assert first.isdisjoint(second)


def test_a_name_stays_text(tmp_path):
    text = check(*saved(tmp_path, Tree(name=ODD_NAME).report("r1", "mutations").stop("r2")))
    assert [table for _, _, table, _ in findings(text)] == [f"db.{ODD_NAME[:-1]}\\x1b"]


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        (["db.absent"], 1),
        (["--no-such-option"], 2),
        (["--stuck-after", "soon"], 2),
        (["--retry-within", "1m"], 2),
        (["--zookeeper", "127.0.0.1:1"], 2),
    ],
)
def test_a_mistake_is_a_failed_check_without_findings(tmp_path, arguments, code):
    text = check(*arguments, *saved(tmp_path, Tree()))
    assert (value(text, "exit_code"), value(text, "completed")) == (code, 0)
    assert samples(text).keys() == {"exit_code", "completed", "timestamp_seconds"}


def test_the_format_may_have_an_equals_sign_and_help_is_no_result():
    assert value(chsim("check", "--no-such-option", "--format=prometheus").stdout, "exit_code") == 2
    assert "chsim_check" not in chsim("check", "--format", "prometheus", "--help").stdout


def test_an_unreachable_url_is_named_without_its_password(closed_url):
    text = check("--clickhouse", f"http://user:hunter2@{closed_url}/?password=hunter2")
    assert samples(text)["exit_code"] == [({"source": f"http://{closed_url}", "scope": ""}, 69)]
    assert "hunter2" not in text


def test_without_keeper_the_findings_of_the_servers_are_kept(monkeypatch):
    def capture(*arguments):
        servers = Tree().report("r1", "mutations").snapshot().servers
        raise OnlyServersRespond("no connection", Snapshot(NOW, servers=servers, unsearched={"/": "no connection"}))

    monkeypatch.setattr(Origin, "capture", capture)
    text = check()
    assert (value(text, "exit_code"), value(text, "completed")) == (69, 0)
    assert ("unknown", "unreadable", "", "") in findings(text)


def test_a_crash_is_a_failed_check(monkeypatch):
    monkeypatch.setattr(Origin, "capture", lambda *arguments: 1 / 0)
    result = CliRunner().invoke(main, ["check", "--format", "prometheus"])
    assert isinstance(result.exception, ZeroDivisionError)
    assert (value(result.stdout, "exit_code"), value(result.stdout, "completed")) == (1, 0)


@pytest.mark.slow
def test_the_cron_job_replaces_a_healthy_result_when_the_check_fails(tmp_path, closed_url):
    *variables, job = (line for line in (EXAMPLE / "chsim.cron").read_text().splitlines() if line[:1] not in "#")
    command = job.split(maxsplit=6)[6]
    assert "%" not in command  # cron would end it there
    assert job in (ROOT / "docs/guides/inspector.md").read_text()
    environment = dict(shlex.split(line)[0].split("=", 1) for line in variables)
    environment["PATH"] = f"{os.path.dirname(sys.executable)}:{environment['PATH']}"
    environment |= {"URL": closed_url, "OUT": str(tmp_path / "chsim")}
    (tmp_path / "chsim.prom").write_text("chsim_check_exit_code 0\n")
    subprocess.run(["/bin/sh", "-c", command], env=environment, check=True)
    assert value((tmp_path / "chsim.prom").read_text(), "exit_code") == 69
    assert "cannot query" in (tmp_path / "chsim.log").read_text()


def promtool(*arguments, text=""):
    if not shutil.which("promtool"):
        pytest.skip("promtool is missing: run scripts/peers prometheus")
    done = subprocess.run(["promtool", *arguments], input=text, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def timeline(checks, expected):
    """Return a test of the alerts that fire after `checks`, which are the files of every five minutes.

    A file's time is that at which it is put in place, and None leaves the previous one there.
    """
    series, current = {}, {}
    for minute, text in zip(range(0, 5 * len(checks), 5), checks, strict=True):
        if text is not None:
            lines = (line.rpartition(" ") for line in text.splitlines() if not line.startswith("#"))
            current = {name: str(60 * minute) if "timestamp" in name else number for name, _, number in lines}
        for name in current.keys() | series.keys():
            values = series.setdefault(name, ["_"] * minute)
            values += [current.get(name, "stale")] * 5
    return {
        "interval": "1m",
        "input_series": [{"series": name, "values": " ".join(values)} for name, values in series.items()],
        "promql_expr_test": [
            {
                "expr": 'count by (alertname, severity) (ALERTS{alertstate="firing"})',
                "eval_time": f"{5 * len(checks) - 1}m",
                "exp_samples": [
                    {"labels": f'{{alertname="Chsim{name}", severity="{severity}"}}', "value": 1}
                    for name, severity in expected.items()
                ],
            }
        ],
    }


@pytest.mark.slow
def test_promtool_accepts_the_metrics_and_fires_the_right_alerts(tmp_path):
    healthy, other = (check(*scope, *saved(tmp_path, Tree())) for scope in ([], ["db.t"]))
    down, failed = check(*with_r2_down(tmp_path)), check("--no-such-option")
    unreadable = check(*saved(tmp_path, Tree().deny("replicas")))
    for text in (
        healthy,
        down,
        failed,
        check(*saved(tmp_path, Tree(name=ODD_NAME).report("r1", "mutations").stop("r2"))),
    ):
        promtool("check", "metrics", text=text)
    promtool("check", "rules", EXAMPLE / "alerts.yml")
    cut_short = healthy[: healthy.index("# HELP chsim_check_timestamp")]
    tests = [
        timeline([healthy] * 8, {}),
        timeline([healthy, down], {}),
        timeline([healthy, down, down], {"Finding": "error"}),
        timeline([healthy, unreadable, unreadable], {"Finding": "unknown"}),
        timeline([failed, failed], {"CheckFailed": "error"}),
        timeline([down, unreadable] * 4, {"NoAllClear": "warning"}),
        timeline([healthy, None, None, None], {"CheckStale": "error"}),
        timeline(["", ""], {"CheckMissing": "error"}),
        timeline([cut_short, cut_short], {"CheckMissing": "error"}),
        timeline([healthy + other, other, other], {"CheckMissing": "error"}),
    ]
    (tmp_path / "test.yml").write_text(yaml.safe_dump({"rule_files": [str(EXAMPLE / "alerts.yml")], "tests": tests}))
    promtool("test", "rules", tmp_path / "test.yml")

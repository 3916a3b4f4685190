"""No process or temporary file outlives `chsim verify` or a throwaway cluster, and their files are private."""

import os
import signal
import stat
import subprocess
import sys
import time
from contextlib import suppress

import psutil
import pytest

from clickhouse_sim.cluster.processes import spawn
from clickhouse_sim.terminal.interrupts import interrupted_once, terminated_as_interrupted
from clickhouse_sim.verify.program.launch.program import Program

LOADER = """
import os, pathlib, subprocess, time, urllib.request
urllib.request.urlopen(os.environ["CLICKHOUSE_URL"], b"SELECT 1").read()
state = pathlib.Path(os.environ["CHSIM_STATE_DIR"], "read-only")
state.mkdir()
(state / "checkpoint").touch()
state.chmod(0o500)
quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
subprocess.run("sleep 120 & echo $! >> pids", shell=True, env={}, **quiet)  # known only by its session
subprocess.run("sleep 120 & echo $! >> pids", shell=True, start_new_session=True, **quiet)  # by its environment
child = subprocess.Popen(["sleep", "120"], start_new_session=True, env={}, **quiet)  # by its parent
pathlib.Path("ready").touch()
time.sleep(120)
"""
CLUSTER = """
import pathlib, time
from clickhouse_sim.testing import ThrowawayCluster
with ThrowawayCluster(replicas=1) as cluster:
    cluster.sql("SELECT 1")
    pathlib.Path("pids").touch()
    pathlib.Path("ready").touch()
    time.sleep(120)
"""
VERIFY = ["-m", "clickhouse_sim", "verify", "--", sys.executable, "-c", LOADER]


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def is_running(process):
    with suppress(psutil.NoSuchProcess):
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    return False


def mode(path):
    return stat.S_IMODE(path.stat().st_mode)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "number", "status"),
    [(VERIFY, signal.SIGKILL, -9), (VERIFY, signal.SIGHUP, 130), (["-c", CLUSTER], signal.SIGKILL, -9)],
    ids=["verify-SIGKILL", "verify-SIGHUP", "cluster-SIGKILL"],
)
def test_a_signal_to_the_process_group_leaves_nothing(tmp_path, arguments, number, status):
    (temporary := tmp_path / "tmp").mkdir()
    with psutil.Popen(
        [sys.executable, *arguments],
        cwd=tmp_path,
        env={**os.environ, "TMPDIR": str(temporary)},
        start_new_session=True,
        preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_DFL),
    ) as run:
        wait_until(lambda: (tmp_path / "ready").exists() or run.poll() is not None)
        daemons = [psutil.Process(int(pid)) for pid in (tmp_path / "pids").read_text().split()]
        started = [*run.children(recursive=True), *daemons]
        modes = {mode(path) for pattern in ("*/output", "*/stderr") for path in temporary.glob(pattern)}
        os.killpg(run.pid, number)
        assert run.wait() == status
    try:
        wait_until(lambda: not any(map(is_running, started)))
    finally:
        for each in filter(is_running, started):
            each.kill()
    assert (list(temporary.iterdir()), modes) == ([], {0o600})


def test_an_interrupt_while_the_program_starts_leaves_no_process(monkeypatch):
    popen, started = subprocess.Popen, []

    def interrupted(command, **options):
        process = popen(command, **options)
        if command[0] != "sleep":
            return process
        started.append(process)
        raise KeyboardInterrupt

    monkeypatch.setattr(subprocess, "Popen", interrupted)
    with pytest.raises(KeyboardInterrupt):
        Program(["sleep", "20"], {}, 60).run()
    assert started[0].wait() == -signal.SIGKILL


@pytest.mark.parametrize("guard", [interrupted_once, terminated_as_interrupted])
def test_sighup_stays_ignored_under_nohup(guard):
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        with guard():
            assert signal.getsignal(signal.SIGHUP) is signal.SIG_IGN
    finally:
        signal.signal(signal.SIGHUP, before)


def test_new_and_existing_logs_are_private(tmp_path):
    new, old = tmp_path / "new.log", tmp_path / "old.log"
    old.write_text("earlier\n")
    old.chmod(0o644)
    for log in (new, old):
        assert spawn(["echo", "later"], log, {}).wait_gone(60)
    assert (mode(new), mode(old), old.read_text()) == (0o600, 0o600, "earlier\nlater\n")


def test_reports_are_private(verify, tmp_path):
    junit, html = tmp_path / "junit.xml", tmp_path / "report.html"
    html.write_text("an earlier report")
    html.chmod(0o644)
    verify(f"--junit {junit} --html {html}", ["false"], "")
    assert (mode(junit), mode(html)) == (0o600, 0o600)
    assert "an earlier report" not in html.read_text()

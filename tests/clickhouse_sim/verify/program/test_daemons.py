"""A run includes the processes that leave the program's session, and no others."""

import subprocess
import sys
import time
from types import SimpleNamespace
from urllib.request import urlopen

import psutil
import pytest

from clickhouse_sim.verify.backends.model import backend
from clickhouse_sim.verify.program.launch import program
from clickhouse_sim.verify.program.launch.program import Program
from tests.clickhouse_sim.verify.programs import finding

pytestmark = pytest.mark.slow

AFTER_ITS_PARENT = """
retry(BATCHES[0])
parent = os.getpid()
read, write = os.pipe()
if os.fork():
    os.read(read, 1)
else:
    os.setsid()
    os.write(write, b".")
    while os.getppid() == parent: time.sleep(0.01)
    insert(BATCHES[1])
"""
STARTS_A_DAEMON = """
import subprocess, sys
daemon = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(60)"], start_new_session=True, {})
print(daemon.pid)
sys.exit({})
"""
INHERITS = {"environment": "stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL", "output": "env={}"}


def has_ended(pid):
    try:
        alive = psutil.wait_procs([psutil.Process(pid)], 2)[1]
        return all(each.status() == psutil.STATUS_ZOMBIE for each in alive)
    except psutil.NoSuchProcess:
        return True


def test_the_inserts_of_a_daemon_are_verified(verify):
    assert finding(verify("--faults read-only", AFTER_ITS_PARENT)) == ("lost", "ignored-error")


@pytest.mark.parametrize("arguments", INHERITS.values(), ids=INHERITS)
def test_a_daemon_is_killed_when_the_program_fails(arguments):
    exit = Program([sys.executable, "-c", STARTS_A_DAEMON.format(arguments, 1)], {}, 60).run()
    assert exit.status == 1
    assert has_ended(int(exit.output))


def test_a_daemon_that_keeps_running_is_a_timeout_and_is_named(monkeypatch):
    searches, running = [], program.ProcessFinder.running  # time passes only after the first process has exited
    monkeypatch.setattr(program.ProcessFinder, "running", lambda *given: searches.append(1) or running(*given))
    monkeypatch.setattr(program, "time", SimpleNamespace(monotonic=lambda: 61 * len(searches), sleep=time.sleep))
    exit = Program([sys.executable, "-c", STARTS_A_DAEMON.format("", 0)], {}, 60).run()
    assert (exit.status, len(exit.left_running)) == (None, 1)
    assert has_ended(int(exit.output))


def test_another_process_is_neither_awaited_nor_killed(monkeypatch):
    popen, others = subprocess.Popen, []

    def start_both(command, **options):
        if command == ["true"]:
            environment = options["env"] | {"CHSIM_STATE_DIR": "/"}
            others.append(popen(["sleep", "60"], start_new_session=True, env=environment))
        return popen(command, **options)

    monkeypatch.setattr(subprocess, "Popen", start_both)
    status = Program(["true"], {}, 30).run().status
    with others[0] as other:
        was_running = other.poll() is None
        other.kill()
    assert (status, was_running) == (0, True)


def test_an_insert_during_the_comparison_is_inconclusive(verify, monkeypatch):
    read_tables = backend.read_tables

    def read_before_an_insert(cluster, unused):
        tables = read_tables(cluster, unused)
        urlopen(cluster.url, b"INSERT INTO events (id) VALUES (7)").close()
        return tables

    monkeypatch.setattr(backend, "read_tables", read_before_an_insert)
    assert finding(verify("--faults read-only", "retry(EVENTS)")) == ("inconclusive", "late-insert")

"""Which of a program's processes get SIGTERM, from a fault and at the last stop of a daemon."""

import shlex
import sys
from contextlib import suppress

import psutil
import pytest

from clickhouse_sim.verify.program.launch.program import Program
from clickhouse_sim.verify.program.processes import shutdown
from tests.clickhouse_sim.verify.program.test_program import WhenReady

PYTHON = f"{shlex.quote(sys.executable)} -S"
WORKER = """
import os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM, signal.SIGUSR1])
open("pid", "w").write(str(os.getpid()))
os.rename("pid", "ready")
print("worker", signal.sigwait([signal.SIGTERM, signal.SIGUSR1]).name, *signal.sigpending())
"""
PARENT = """
import signal, subprocess, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
unblock = lambda: signal.pthread_sigmask(signal.SIG_SETMASK, [])
child = subprocess.Popen(sys.argv[2], shell=True, preexec_fn=unblock)
signal.sigwait([signal.SIGTERM])
if sys.argv[1] != "abandons":
    child.send_signal(getattr(signal, sys.argv[1]))
    child.wait()
"""
RUN_WORKER = f"{PYTHON} worker.py"
KEEPS_SIGNAL = f"trap : TERM; {RUN_WORKER}; true"


def parent(reaction, child=f"exec {RUN_WORKER}"):
    return f"{PYTHON} parent.py {reaction} {shlex.quote(child)}"


def waits_for_signal(pid):
    """A worker sleeps only in `sigwait`, and sending it a signal wakes it at once."""
    return psutil.Process(pid).status() == psutil.STATUS_SLEEPING


@pytest.fixture
def stop(tmp_path):
    (tmp_path / "worker.py").write_text(WORKER)
    (tmp_path / "parent.py").write_text(PARENT)
    ready = tmp_path / "ready"

    def stop(script, *, is_fault, after_signal=lambda pid: None):
        def interrupt():
            if ready.exists() and waits_for_signal(pid := int(ready.read_text())):
                ready.rename(tmp_path / "stopped")
                program.stop_and_restart()
                after_signal(pid)

        program = Program(["sh", "-c", f"[ -e stopped ] && exit; {script}"], {}, 60, folder=tmp_path)
        if is_fault:
            program.check = interrupt
        else:
            program.should_stop = WhenReady(ready)
        exit = program.run()
        assert (exit.status, exit.restarts) == (0, is_fault)
        return exit.output

    return stop


@pytest.mark.parametrize("is_fault", [True, False])
@pytest.mark.parametrize("wrapper", ["exec {}", "A=b {}; true", "{} | cat > /dev/null & wait", "setsid {} &"])
def test_only_the_main_process_gets_the_signal(stop, tmp_path, wrapper, is_fault):
    stop(wrapper.format(parent("SIGUSR1", f"exec {RUN_WORKER} > log")), is_fault=is_fault)
    assert (tmp_path / "log").read_text() == "worker SIGUSR1\n"


WRAPPERS = {
    "shells": f"sh -c {shlex.quote(RUN_WORKER + '; true')}; true",
    "uv run": "exec " + parent("SIGTERM"),
    "npm start": parent("SIGTERM", f"{RUN_WORKER}; true") + "; true",
}


@pytest.mark.parametrize("is_fault", [True, False])
@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_the_signal_gets_past_wrappers(stop, wrapper, is_fault):
    assert stop(WRAPPERS[wrapper], is_fault=is_fault) == "worker SIGTERM"


@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_the_signal_has_arrived_when_the_statement_of_its_fault_continues(stop, monkeypatch, wrapper):
    monkeypatch.setattr(shutdown, "_DELIVERY_SECONDS", 60)

    def kill_unless_signalled(pid):  # a worker that has the signal may not have printed it yet
        with suppress(psutil.NoSuchProcess):
            if waits_for_signal(pid):
                psutil.Process(pid).kill()

    assert stop(WRAPPERS[wrapper], is_fault=True, after_signal=kill_unless_signalled) == "worker SIGTERM"


@pytest.mark.parametrize(("is_fault", "output"), [(True, ""), (False, "worker SIGTERM")])
@pytest.mark.parametrize("wrapper", ["exec {}", "{}; true"])
def test_only_a_fault_kills_what_the_main_process_leaves(stop, wrapper, is_fault, output):
    assert stop(wrapper.format(parent("abandons")), is_fault=is_fault) == output


@pytest.mark.parametrize(("is_fault", "output"), [(True, ""), (False, "worker SIGTERM")])
def test_a_wrapper_that_keeps_the_signal_has_a_grace_period(stop, monkeypatch, is_fault, output):
    monkeypatch.setattr(shutdown, "_FAULT_GRACE_SECONDS" if is_fault else "_LAST_GRACE_SECONDS", 0.1)
    assert stop(KEEPS_SIGNAL, is_fault=is_fault) == output

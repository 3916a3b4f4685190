"""Restarts, the setup command and the shutdown of a daemon."""

import threading
import time
from dataclasses import dataclass
from pathlib import Path

import pytest

from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.program.launch.program import Program

COUNT = 'echo >> "$CHSIM_STATE_DIR/starts"; n=$(wc -l < "$CHSIM_STATE_DIR/starts"); echo start $n; '
FOREVER = "while :; do sleep 0.02; done"


@dataclass
class WhenReady:
    path: Path
    has_goal: bool = False

    def __call__(self, started):
        return self.path.exists()

    def extended(self, deadline):
        return deadline


def shell(script, timeout=60, **options):
    return Program(["sh", "-c", script], {"GIVEN": "given"}, timeout, **options)


@pytest.mark.parametrize(("allowed", "status", "restarts"), [(0, 1, 0), (15, 0, 11), (2, 1, 2)])
def test_a_failed_program_restarts_with_its_state(allowed, status, restarts):
    exit = shell(COUNT + "[ $n -gt 11 ]", should_restart=iter([*[True] * allowed, False]).__next__).run()
    assert (exit.status, exit.restarts, exit.output.splitlines()[-1]) == (status, restarts, f"start {restarts + 1}")


def test_a_program_that_hangs_is_not_restarted():
    exit = shell("sleep 60", 0.1, should_restart=lambda: True).run()
    assert (exit.status, exit.restarts) == (None, 0)


def test_a_program_can_be_killed_several_times(tmp_path):
    program = shell(COUNT + "[ $n = 4 ] || { touch $n; sleep 60; }", folder=tmp_path)

    def kill():
        for number in "123":
            while not (tmp_path / number).exists():
                time.sleep(0.005)
            program.kill_and_restart()

    threading.Thread(target=kill, daemon=True).start()
    exit = program.run()
    assert (exit.status, exit.restarts) == (0, 3)


def test_the_setup_runs_once_before_the_recording_and_shares_the_state(tmp_path):
    setup = 'echo noise; echo $GIVEN >> "$CHSIM_STATE_DIR/source"; touch set-up'
    script = COUNT + 'touch started; cat "$CHSIM_STATE_DIR/source"; [ $n = 2 ]'
    seen = []
    program = shell(script, should_restart=lambda: True, setup=setup, folder=tmp_path)
    exit = program.run(lambda: seen.append([each.name for each in tmp_path.iterdir()]))
    assert (seen, exit.output) == ([["set-up"]], "start 1\ngiven\nstart 2\ngiven")


@pytest.mark.parametrize(
    ("setup", "timeout", "message"),
    [
        ("echo no source password=hunter22 >&2; exit 4", 60, r"status 4.*\nno source password=\[HIDDEN\]"),
        ("sleep 60 &", 0.1, "still running"),
    ],
)
def test_a_failed_setup_is_a_usage_error(setup, timeout, message):
    with pytest.raises(BadOptions, match=message):
        shell("true", timeout, setup=setup).run(pytest.fail)


@pytest.mark.parametrize(
    ("script", "status", "flushed"),
    [
        (f"touch ready; {FOREVER}", 0, 0),
        (f"trap 'exit 143' TERM; touch ready; {FOREVER}", 0, 0),
        (f"trap 'echo flushed; exit 5' TERM; touch ready; {FOREVER}", 5, 1),
        (f"(trap 'sleep 0.1; echo flushed; exit' TERM; touch ready; {FOREVER}) & wait", 0, 1),
        (f"setsid sh -c \"trap 'echo flushed; exit' TERM; touch ready; {FOREVER}\" &", 0, 1),
    ],
    ids=["no handler", "143", "error", "behind a shell", "detached"],
)
def test_a_daemon_gets_sigterm_and_time_to_flush(tmp_path, script, status, flushed):
    exit = shell(script, should_stop=WhenReady(tmp_path / "ready"), folder=tmp_path).run()
    assert (exit.status, exit.output.count("flushed")) == (status, flushed)
    assert (bool(exit.stopped_at), bool(exit.timed_out_at)) == (True, False)


def test_ignoring_sigterm_is_a_timeout(tmp_path):
    def should_stop(started):
        while not (tmp_path / "ready").exists():
            time.sleep(0.005)
        return True

    exit = shell(f"trap '' TERM; touch ready; {FOREVER}", 0.1, should_stop=should_stop, folder=tmp_path).run()
    assert (exit.status, bool(exit.stopped_at)) == (None, True)


@pytest.mark.parametrize(("has_goal", "expected"), [(True, (0, True, True)), (False, (None, False, True))])
def test_only_a_daemon_with_a_goal_is_judged_at_the_timeout(tmp_path, has_goal, expected):
    exit = Program(["sleep", "60"], {}, 0.5, should_stop=WhenReady(tmp_path / "never", has_goal)).run()
    assert (exit.status, bool(exit.stopped_at), bool(exit.timed_out_at)) == expected


def test_the_wait_for_an_idle_daemon_outlasts_the_timeout(tmp_path):
    class ReadyAfterTimeout(WhenReady):
        def extended(self, deadline):
            self.path.touch()
            return deadline + 60

    exit = Program(["sleep", "60"], {}, 0.5, should_stop=ReadyAfterTimeout(tmp_path / "ready")).run()
    assert (exit.status, bool(exit.timed_out_at)) == (0, False)


@pytest.mark.parametrize("status", [0, 143])
def test_a_daemon_that_exits_is_an_ordinary_program(tmp_path, status):
    exit = shell(f"exit {status}", should_stop=WhenReady(tmp_path / "never")).run()
    assert (exit.status, bool(exit.stopped_at)) == (status, False)


def test_long_output_keeps_whole_lines_from_its_end():
    lines = shell("seq -f 'line %010g' 5000").run().output.splitlines()
    assert 500 < len(lines) < 5000
    assert lines == [f"line {number:010}" for number in range(5001 - len(lines), 5001)]

"""Each run starts from the user's files as they were, and verify leaves them so."""

import errno
import json
import os
import shutil
import signal
import stat
import subprocess
import sys
import tempfile
import threading
from contextlib import closing, nullcontext
from pathlib import Path

import psutil
import pytest

from clickhouse_sim.verify.options.errors import Refused
from clickhouse_sim.verify.program.confinement.files import originals
from clickhouse_sim.verify.program.confinement.sharing import SharingMonitor
from clickhouse_sim.verify.program.launch.launcher import Launcher
from clickhouse_sim.verify.program.launch.program import Program
from tests.clickhouse_sim.verify.program.test_orphans import wait_until
from tests.clickhouse_sim.verify.programs import PASSED, PRELUDE, TABLE, failures, finding

pytestmark = pytest.mark.usefixtures("no_clock_tick")


@pytest.fixture
def temporary(tmp_path, monkeypatch):
    (folder := tmp_path / "tmp").mkdir()
    monkeypatch.setenv("TMPDIR", str(folder))
    monkeypatch.setattr(tempfile, "tempdir", None)
    return folder


@pytest.fixture
def home(tmp_path, temporary):
    """A user's folder, with one file of each kind."""
    home = tmp_path / "home"
    (home / "inbox/old").mkdir(parents=True)
    (home / "empty").mkdir(0o750)
    for name in ("offset", "log", "inbox/1.json", "inbox/2.json", "inbox/old/0.json"):
        (home / name).write_text(f"{name}\n")
        os.utime(home / name, (1_000_000, 1_000_000))
    (home / "offset").chmod(0o640)
    (home / "latest").symlink_to("inbox/2.json")
    os.mkfifo(home / "pipe")
    return home


@pytest.fixture(params=["one file system", "two file systems"])
def links(request, monkeypatch):
    if request.param == "two file systems":
        monkeypatch.setattr(originals.Originals, "_link", lambda self, path: "")


def snapshot(folder):
    found = {}
    for path in folder.rglob("*"):
        status = path.lstat()
        found[str(path.relative_to(folder))] = entry = [status.st_mode, status.st_uid]
        if stat.S_ISREG(status.st_mode):
            entry += [path.read_bytes(), status.st_mtime_ns, status.st_nlink, os.listxattr(path)]
        elif path.is_symlink():
            entry.append(os.readlink(path))
    return found


def python(code):
    return [sys.executable, "-S", "-c", f"import os, sys\n{code}"]


def run(home, script, meanwhile=None, starts=1, excluded=(), **fields):
    """Return the notes. The script's `pause` waits until `meanwhile` has acted as another process."""
    command = script if isinstance(script, list) else ["sh", "-ec", f"pause() {{ cat pipe; }}; {script}"]

    def act():
        with open(home / "pipe", "w"):
            meanwhile()

    if meanwhile:
        threading.Thread(target=act, daemon=True).start()
    with closing(SharingMonitor(home, excluded=excluded)) as monitor:
        for _ in range(starts):
            exit = Program(command, {}, 60, folder=home, launcher=Launcher(monitor), **fields).run()
            assert exit.status == 0, exit.output
        return monitor.files.notes


MAPPED = (
    "import mmap; file = open('offset', 'r+b'); memory = mmap.mmap(file.fileno(), 0); file.close(); memory[0] = 7"
)
CHANGES = {
    "rewrite": "grep -q offset offset; echo 3 > offset",
    "append": 'echo more >> log; [ "$(wc -l < log)" = 2 ]',
    "replace": "grep -q offset offset; echo 3 > new; mv new offset; echo 4 > new; mv new offset",
    "create": "set -C; echo 1 > new; mkdir -p a/b; echo 2 > a/b/c; ln -s a link; mkfifo fifo; chmod 500 a/b",
    "delete": "rm inbox/1.json latest pipe; rmdir empty",
    "delete a tree": "rm -r inbox; mkdir inbox; echo other > inbox/1.json",
    "archive": "mkdir done; mv inbox/*.json done; gzip done/1.json; rm done/2.json",
    "archive and remove": "mkdir work; mv inbox/1.json work; echo x >> work/1.json; rm -r work",
    "rename a folder": "mv inbox work; mkdir inbox; echo x > work/1.json; rm work/old/0.json; touch work/new inbox/3",
    "swap": "mv offset t; mv log offset; mv t log",
    "rotate while open": "exec 3>> log; mv log log.1; echo late >&3; exec 3>&-; echo new > log",
    "attributes": "chmod 600 log; touch offset; chmod 700 empty; touch -h latest",
    "through a symbolic link": "echo x > latest; ln -s target dangling; echo y > dangling",
    "through a hard link": "ln offset other; echo x > other",
    "through a descriptor": "exec 3< offset; echo x > /dev/fd/3",
    "through the state folder": 'cd "$CHSIM_STATE_DIR"; ln -s "$OLDPWD/log" a; ln "$OLDPWD/offset" b; ls | tee a b',
    "into the state folder": 'mv inbox offset "$CHSIM_STATE_DIR"; echo x > "$CHSIM_STATE_DIR/offset"',
    "out of the state folder": 'mkdir "$CHSIM_STATE_DIR/d"; cp log "$CHSIM_STATE_DIR/d"; mv "$CHSIM_STATE_DIR/d" .',
    "failed calls": "! rmdir inbox; ! mv -T empty inbox; ! mkdir empty; ! ln offset log; ! mv missing log",
    "temporary files": 'echo 1 > "$(mktemp)"; echo 2 > "$(mktemp -d)/file"',
    "in the background": "(setsid sh -c 'rm inbox/1.json' &)",
    "mapped": python(MAPPED),
    "truncate": python("os.truncate('offset', 0); os.open('log', os.O_TRUNC)"),
    "relative to a folder": python("os.unlink('1.json', dir_fd=(d := os.open('inbox', 0))); os.fchmod(d, 0o700)"),
    "a socket": python("import socket; socket.socket(socket.AF_UNIX).bind('socket')"),
    "a name that is no text": python("open(b'new\\xff\\n', 'w'); os.rename('log', b'\\xfe')"),
    "SQLite": python(
        "import sqlite3; sqlite3.connect('db').executescript('PRAGMA journal_mode = WAL; CREATE TABLE t (x)')"
    ),
}


@pytest.mark.parametrize("change", CHANGES)
def test_each_run_starts_from_the_same_files(home, temporary, links, change):
    before = snapshot(home)
    assert run(home, CHANGES[change], starts=2) == []
    assert (snapshot(home), list(temporary.iterdir())) == (before, [])


RANDOM_CALLS = """
import random, shutil
chance, held = random.Random({seed}), []
def name(): return chance.choice(["", "inbox/", "inbox/old/", "empty/", "a/", os.environ["CHSIM_STATE_DIR"] + "/"]) \\
    + chance.choice(["a", "offset", "log", "1.json", "0.json", "inbox", "old", "empty", "latest"])
calls = [
    lambda: os.rename(name(), name()), lambda: os.rename(name(), name()), lambda: os.unlink(name()),
    lambda: os.mkdir(name()), lambda: os.rmdir(name()), lambda: os.symlink(name(), name()),
    lambda: os.chmod(name(), 0o755), lambda: os.utime(name()), lambda: os.truncate(name(), 2),
    lambda: open(name(), chance.choice("wax")).write("text"), lambda: held.append(open(name(), "a", 1)),
    lambda: [file.write("line\\n") for file in held], lambda: held and held.pop().close(),
]
for _ in range(400):
    try: chance.choice(calls)()
    except OSError: pass
"""


@pytest.mark.parametrize("seed", range(3))
def test_any_sequence_of_calls_is_undone(home, links, seed):
    before = snapshot(home)
    assert run(home, python(RANDOM_CALLS.format(seed=seed))) == []
    assert snapshot(home) == before


def test_the_changes_of_the_other_commands_are_undone_after_the_teardown(home):
    before = snapshot(home)
    commands = {"setup": "rm offset; echo 1 > made", "teardown": "rm made seen log", "driver_command": "rmdir empty"}
    run(home, "cp made seen; while [ -e empty ]; do :; done", starts=2, **commands)
    assert snapshot(home) == before


def test_caches_and_the_files_of_a_named_service_stay(home):
    script = "mkdir __pycache__ t; touch __pycache__/a t/CACHEDIR.TAG t/b q.db q.db-wal q.db2; mv t target"
    before = snapshot(home)
    run(home, script, excluded=[str(home / "q.db")])
    new = {"__pycache__", "__pycache__/a", "target", "target/CACHEDIR.TAG", "target/b", "q.db", "q.db-wal"}
    assert snapshot(home).keys() - before.keys() == new


# --- other processes ------------------------------------------------------------------------------------------------


def append(path, text="other\n"):
    with open(path, "a") as file:
        file.write(text)


def copy_in(text):
    return Path(text.partition("before that run is ")[2].split("\n")[0].removesuffix("."))


@pytest.mark.parametrize("keeps_it_open", [False, True])
def test_a_shared_log_keeps_the_lines_of_another_process(home, keeps_it_open):
    if keeps_it_open:
        with open(home / "log", "a", buffering=1) as log:
            (note,) = run(home, "echo own >> log; pause", lambda: log.write("other\n"))
    else:
        (note,) = run(home, "echo own >> log; pause", lambda: append(home / "log"))
    assert ((home / "log").read_text(), copy_in(note).read_text()) == ("log\nown\nother\n", "log\n")


def replace(path):
    append(path.with_name("new"))
    path.with_name("new").rename(path)


@pytest.mark.parametrize(
    ("script", "name", "act"),
    [
        ("echo 3 > offset", "offset", append),
        ("echo 3 > offset", "offset", replace),
        ("echo 3 > t; mv t offset", "offset", replace),
        ("rm inbox/1.json", "inbox/1.json", append),
        ("mv inbox/1.json empty", "inbox/1.json", append),
    ],
)
def test_a_file_that_another_process_has_written_is_left_and_its_copy_is_named(home, links, script, name, act):
    with pytest.raises(Refused, match=f"Another process may have written {home / name}") as refused:
        run(home, f"{script}; pause", lambda: act(home / name))
    assert (home / name).read_text().endswith("other\n")
    assert copy_in(str(refused.value).partition(f"{home / name} ")[2]).read_text() == f"{name}\n"


def test_a_new_file_that_another_process_has_written_stays(home):
    with pytest.raises(Refused, match="Another process"):
        run(home, "echo 1 > made; pause", lambda: append(home / "made"))
    assert (home / "made").read_text() == "1\nother\n"


def test_the_new_files_of_another_process_stay(home):
    before = snapshot(home)
    arrive = lambda: [append(home / name) for name in ("inbox/3.json", "inbox/4.json", "done/5.json")]  # noqa: E731
    assert run(home, "mkdir done; rm inbox/1.json; pause; rm inbox/3.json", arrive) == []
    assert snapshot(home).keys() - before.keys() == {"inbox/3.json", "inbox/4.json", "done", "done/5.json"}


def test_an_archived_file_that_another_process_removes_comes_back(home):
    before = snapshot(home)
    run(home, "mv inbox/1.json empty; pause", (home / "empty/1.json").unlink)
    assert snapshot(home) == before


@pytest.mark.parametrize("script", ["echo 3 > offset", python(MAPPED)])
def test_a_file_that_another_process_has_open_is_not_changed(home, script):
    before = snapshot(home)
    with open(home / "offset", "a"), pytest.raises(Refused, match="another process may have it open"):
        run(home, script)
    assert snapshot(home) == before


@pytest.mark.parametrize("script", ["echo 3 > offset", "mv log offset", "rm offset"])
def test_without_space_for_a_copy_nothing_changes(home, monkeypatch, script):
    def fail(*arguments):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(originals.Originals, "_link", lambda self, path: "")
    monkeypatch.setattr(shutil, "copyfile", fail)
    before = snapshot(home)
    with pytest.raises(Refused, match="has no space for a copy"):
        run(home, f"touch made; {script}")
    assert snapshot(home) == before


def test_a_file_with_another_name_is_removed_only_if_it_can_come_back(home, request, links):
    os.link(home / "offset", home / "other")
    before = snapshot(home)
    with pytest.raises(Refused, match="hard links") if "two" in request.node.name else nullcontext():
        run(home, "rm offset")
    assert snapshot(home) == before


def test_an_exchange_of_names_is_refused(home):
    before = snapshot(home)
    with pytest.raises(Refused, match="exchange"):
        run(home, python("import ctypes; ctypes.CDLL(None).renameat2(-100, b'log', -100, b'offset', 2)"))
    assert snapshot(home) == before


@pytest.mark.skipif(os.geteuid() != 0, reason="chroot needs root")
def test_a_process_with_another_root_changes_nothing(home):
    with pytest.raises(Refused, match="cannot see which files"):
        run(home, python("os.chroot('inbox'); os.unlink('/1.json')"))
    assert (home / "inbox/1.json").exists()


KILLED = """
from contextlib import closing
from clickhouse_sim.verify.program.launch.launcher import Launcher
from clickhouse_sim.verify.program.launch.program import Program
from clickhouse_sim.verify.program.confinement.sharing import SharingMonitor
script = "rm -r inbox; echo 3 > new; mv new offset; exec 3>> log; touch ready; while echo x >&3; do sleep 0.01; done"
with closing(SharingMonitor()) as monitor:
    Program(["sh", "-c", script], {}, 60, launcher=Launcher(monitor)).run()
"""


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_the_files_are_restored_after_a_signal(home, temporary, number):
    before = snapshot(home)
    restore_default = lambda: signal.signal(signal.SIGINT, signal.SIG_DFL)  # noqa: E731
    with subprocess.Popen(
        [sys.executable, "-c", KILLED], cwd=home, start_new_session=True, preexec_fn=restore_default
    ) as process:
        wait_until(lambda: (home / "ready").exists() or process.poll() is not None)
        os.killpg(process.pid, number)
    wait_until(lambda: not any(temporary.iterdir()))
    assert (process.returncode, snapshot(home)) == (-number, before)


@pytest.mark.slow
def test_after_sigkill_a_shared_log_keeps_the_lines_of_another_process(home, temporary):
    with subprocess.Popen([sys.executable, "-c", KILLED], cwd=home, stderr=subprocess.PIPE, text=True) as process:
        wait_until(lambda: (home / "ready").exists() or process.poll() is not None)
        append(home / "log")
        wait_until(lambda: any(temporary.glob("*/disputed")))
        process.kill()
        note = process.stderr.read()
    assert ("other\n" in (home / "log").read_text(), copy_in(note).read_text()) == (True, "log\n")
    assert (home / "inbox/1.json").exists()


# --- timers and background processes --------------------------------------------------------------------------------


@pytest.mark.skipif(os.uname().machine != "x86_64", reason="the tracer is for x86-64")
def test_a_timer_interrupts_no_change_once_it_is_known(home):
    timer = "import signal; signal.signal(signal.SIGALRM, lambda *_: None); signal.setitimer(0, {0}, {0})\n"
    renames = "for _ in range(30): os.rename('log', 'a'); os.rename('a', 'log'); os.unlink(os.mkfifo('b') or 'b')\n"
    before = snapshot(home)
    with closing(SharingMonitor(home)) as monitor:
        for code in (timer.format(60), timer.format(0.0005) + renames):
            command = python(f"{code}signal.setitimer(0, 0)")
            exit = Program(command, {}, 60, folder=home, launcher=Launcher(monitor)).run()
            assert exit.status == 0, exit.output
    assert snapshot(home) == before


@pytest.mark.slow
@pytest.mark.skipif(os.uname().machine != "x86_64", reason="the tracer is for x86-64")
def test_a_first_run_that_a_timer_may_have_failed_is_repeated(verify):
    program = "import signal; signal.setitimer(signal.ITIMER_REAL, 600, 600)\n"
    program += "assert 'TracerPid:\\t0' not in open('/proc/self/status').read(); retry(EVENTS)"
    assert finding(verify("--schedule lost-response@insert:1", program)) == PASSED


ORPHAN = """
import time
parent = os.getpid()
if os.fork() == 0:
    {detach}
    while os.getppid() == parent: time.sleep(0.001)
    os.unlink("inbox/1.json")
    print(os.getpid(), os.getppid())
"""


@pytest.mark.parametrize("detach", ["pass", "os.setsid()"])
def test_a_background_process_is_adopted_and_reaped(home, detach):
    with closing(SharingMonitor(home)) as monitor:
        exit = Program(python(ORPHAN.format(detach=detach)), {}, 60, folder=home, launcher=Launcher(monitor)).run()
        pid, parent = map(int, exit.output.split())
        wait_until(lambda: not psutil.pid_exists(pid))
    assert parent == os.getpid()


AS_ANOTHER_USER = """
import ctypes, os, sys, pickle, encodings.idna, concurrent.futures.thread
from contextlib import closing
from clickhouse_sim.verify.program.launch.launcher import Launcher
from clickhouse_sim.verify.program.launch.program import Program
from clickhouse_sim.verify.program.confinement.sharing import SharingMonitor
if os.geteuid() == 0:
    os.setgroups([]); os.setgid(65534); os.setuid(65534)
    ctypes.CDLL(None).prctl(4, 1, 0, 0, 0)  # as after an exec, it can read its own /proc
os.mkdir("inbox"); open("inbox/1.json", "w").close()
orphan = 'while [ -e /proc/$1 ]; do sleep 0.01; done; rm inbox/1.json; cut -d " " -f 4 /proc/$$/stat'
with closing(SharingMonitor()) as monitor:
    exit = Program(["sh", "-c", 'sh -c "$0" - $$ &', orphan], {}, 60, launcher=Launcher(monitor)).run()
print(os.geteuid() != 0, exit.output == str(os.getpid()), os.listdir("inbox"))
"""


@pytest.mark.slow
def test_a_user_other_than_root_watches_a_background_process():
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o777)
        done = subprocess.run([sys.executable, "-c", AS_ANOTHER_USER], cwd=folder, capture_output=True, text=True)
    assert done.stdout == "True True ['1.json']\n", done.stderr


# --- checkpoints and logs -------------------------------------------------------------------------------------------

ROTATING = "import logging.handlers as h; h.RotatingFileHandler('app.log', maxBytes=99, delay=True)"


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        ("os.path.exists('n') and open('n').read(); open('t', 'w').write('1'); os.rename('t', 'n')", {"n"}),
        ("open('offset').read(); open('offset', 'w').write('1'); open('log', 'a').write('.')", {"offset"}),
        ("os.path.exists('done') and open('done').read(); open('done', 'a').write('1')", {"done"}),
        ("os.path.exists('done') or open('done', 'w')", {"done"}),
        ("os.listdir('empty'); open('empty/1.done', 'w')", {"empty/1.done"}),
        ("open('inbox/1.json').read(); os.rename('inbox/1.json', 'empty/1')", {"inbox/1.json", "empty/1"}),
        ("'1.done' in os.listdir() or open('1.done', 'w')", {"1.done"}),
        ("open('run.log', 'a'); 'a.done' in os.listdir() or open('a.done', 'a')", {"a.done"}),
        ("'1.ok' in os.listdir('inbox/old') or open('inbox/old/1.ok', 'w')", {"inbox/old/1.ok"}),
        ("'1.ok' in os.listdir() or open('t', 'w') and os.rename('t', '1.ok')", {"1.ok"}),
        ("os.listdir(); open(f'run-{os.getpid()}.log', 'w')", set()),
        ("os.listdir(); os.makedirs('failed', exist_ok=True)", set()),
        ("os.path.exists('a/b') or os.makedirs('a/b')", set()),
        ("os.path.exists('done/1') or print(os.makedirs('done/1'))", {"done/1"}),
        ("open('offset', 'r+').write('1')", {"offset"}),
        ("open('offset', 'r+').read(); open('log', 'a').write('.')", set()),
        ("os.listdir(); open('run.log', 'w').write('.')", set()),
        ("os.listdir('inbox/old'); open('inbox/old/run.log', 'w').write('.')", set()),
        ("os.path.exists('app.log') and os.stat('app.log'); open('app.log', 'a').write('.')", set()),
        (f"{ROTATING}.emit(h.logging.makeLogRecord({{'msg': '.'}}))", set()),
        ("open('batch', 'w').write('1'); open('batch').read(); os.unlink('batch')", set()),
    ],
)
def test_a_checkpoint_is_a_file_that_a_start_reads(home, code, expected):
    (home / "inbox/old/loader.py").touch()
    before = snapshot(home)
    with closing(SharingMonitor(home)) as monitor:

        def start():
            exit = Program(python(code), {}, 60, folder=home, launcher=Launcher(monitor)).run()
            assert exit.status == 0, exit.output
            return exit

        start(), start(), monitor.files.find_checkpoints(lambda: start().output)
        assert ({os.path.relpath(path, home) for path in monitor.files.checkpoints}, start().has_used_state) == (
            expected,
            bool(expected),
        )
    assert snapshot(home) == before


@pytest.mark.parametrize(
    ("script", "is_shared"),
    [
        ("echo 1 >> log", False),
        ("mkdir -p logs; echo 1 >> logs/run-$$.log", False),
        ("mkdir -p cache/tool", False),
        ("mkdir lock; rmdir lock", True),
        ("echo 1 > log", True),
        ("echo 1 >> log; cat log", True),
        ("echo 1 >> batch-$$; cat batch-*", True),
        ("ls empty; echo 1 >> empty/$$", True),
        ("echo 1 >> log; mv log log.1", True),
    ],
)
def test_runs_can_append_to_an_unread_log_at_once(home, script, is_shared):
    with closing(SharingMonitor(home)) as monitor:

        def start():
            Program(["sh", "-c", script], {}, 60, folder=home, launcher=Launcher(monitor)).run()

        start(), start(), monitor.files.find_checkpoints(start), start()
        assert bool(monitor.shared()) is is_shared


SPOOL = """
import json, pathlib
for path in sorted(pathlib.Path("inbox").glob("*.json")):
    rows = json.loads(path.read_text())
    {}
"""
OWN_CHECKPOINT = """
import pathlib
def load(name): return int(pathlib.Path(name).read_text()) if os.path.exists(name) else 0
def save(name, number): pathlib.Path("new").write_text(str(number)); os.replace("new", name)
for n in range(load("last"), 2):
    retry(BATCHES[n], insert_deduplication_token=load({token!r}))
    for name in {names}:
        with open("log", "a") as log: log.write(name)
        save(name, n + 1)
"""
KILLS = "--faults lost-response,kill-program-before-insert"


def planned(result):
    return {cells["fault"] for cells in json.loads(result.stdout)["coverage"] if cells["inserts"]}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "options", "verdict"),
    [
        (SPOOL.format("retry(rows); path.unlink()"), KILLS, "exactly once"),
        (SPOOL.format("path.unlink(); retry(rows)"), KILLS, "lost"),
        (OWN_CHECKPOINT.format(token="last", names=["last"]), KILLS, "exactly once"),
        (OWN_CHECKPOINT.format(token="id", names=["last", "id"]), "--faults kill-program-in-checkpoint", "lost"),
        (OWN_CHECKPOINT.format(token="last", names=["last", "id"]), f"{KILLS} --jobs 4", "exactly once"),
    ],
    ids=["spool", "early deletion", "checkpoint", "torn checkpoint", "with jobs"],
)
def test_a_loader_with_its_own_files_needs_no_option(verify, home, program, options, verdict):
    for number in (1, 2):
        (home / f"inbox/{number}.json").write_text(json.dumps([{"id": number}]))
    before = snapshot(home)
    result = verify(f"--workdir {home} {options}", program)
    assert (finding(result)[0], snapshot(home)) == (verdict, before)
    assert "kill-program-after-insert" in planned(result)


@pytest.mark.slow
def test_a_kill_finds_a_checkpoint_that_is_rewritten_in_place(verify, home):
    program = OWN_CHECKPOINT.format(token="last", names=["last"]).replace('"new"', "name")
    (run,) = failures(verify(f"--workdir {home} --faults kill-program-in-rewrite --position 2", program))
    assert run["cause"]["kind"] == "torn-checkpoint"


@pytest.mark.slow
def test_a_log_changes_no_plan(verify, home):
    options = f"--workdir {home} --schedule lost-response@insert:1"
    with_log = verify(options, "import logging; logging.basicConfig(filename='log'); logging.error(1); retry(EVENTS)")
    assert (finding(with_log), planned(with_log)) == (PASSED, planned(verify(options, "retry(EVENTS)")))
    assert (home / "log").read_text() == "log\n"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "is_killed"),
    [
        ("os.path.exists('failed') or os.mkdir('failed'); retry(EVENTS)", False),
        ("if not os.path.exists('done'): retry(EVENTS); os.mkdir('done')", True),
        ("if 'a.done' not in os.listdir(): retry(EVENTS); open('a.done', 'w')", True),
    ],
    ids=["plain folder", "folder as marker", "listed marker"],
)
def test_only_a_path_that_changes_the_work_is_a_marker(verify, home, program, is_killed):
    before = snapshot(home)
    result = verify(f"--workdir {home} --schedule lost-response@insert:1", program)
    assert (finding(result), snapshot(home)) == (PASSED, before)
    assert ("kill-program-after-insert" in planned(result)) is is_killed


@pytest.mark.slow
def test_a_log_of_concurrent_runs_is_restored(verify, home):
    before = snapshot(home)
    program = "log = open('log', 'a', 1)\nfor batch in BATCHES: retry(batch); print(batch, file=log)"
    result = verify(f"--workdir {home} --faults lost-request,lost-response --jobs 4", program)
    report = json.loads(result.stdout)
    assert (finding(result), report["jobs"], report["notes"], snapshot(home)) == (PASSED, 4, [], before)


@pytest.mark.slow
def test_a_killed_verification_leaves_the_files_of_concurrent_runs(home, temporary):
    (home / "schema.sql").write_text(TABLE)
    before = snapshot(home)
    program = "if insert(EVENTS): open(f'{os.getpid()}.ready', 'w'); os.system('rm -r inbox'); time.sleep(600)"
    command = [sys.executable, "-m", "clickhouse_sim", "verify", "--schema", "schema.sql", "--jobs", "3", "--"]
    with subprocess.Popen([*command, sys.executable, "-c", PRELUDE + program], cwd=home) as process:
        wait_until(lambda: not (home / "inbox").exists() or process.poll() is not None)
        process.kill()
    wait_until(lambda: not any(temporary.iterdir()))
    assert (process.returncode, snapshot(home)) == (-signal.SIGKILL, before)

"""A warm start must be like a cold one in everything but its time."""

import json
import os
import shlex
import signal
import sys
from contextlib import ExitStack, closing
from dataclasses import replace

import psutil
import pytest

from clickhouse_sim.verify.program.confinement.sharing import SharingMonitor
from clickhouse_sim.verify.program.launch.launcher import Launcher
from clickhouse_sim.verify.program.launch.program import Program
from clickhouse_sim.verify.program.warm import starts
from tests.clickhouse_sim.verify.program.test_orphans import is_running, wait_until

LIBRARY = "import os, uuid; PID = os.getpid(); ID = uuid.uuid4().hex"
PRELUDE = "import json, os, signal, subprocess, sys, time, library\nis_warm = library.PID != os.getpid()\n"
BUNDLE = f"{starts.folder_prefix()}0/roots.pem"
PYTHON = shlex.quote(sys.executable)


class Warm:
    """Records a command that exits at once if RECORDS is set, and then runs it warm."""

    def __init__(self, folder, stack):
        self.folder, self._stack = folder, stack
        self.trust = {}  # the variables of the authority after the first run

    def prepare(self, script, command=f"exec {PYTHON} load.py", imports="", monitor=None, **modules):
        for name, code in {"library": LIBRARY, **modules}.items():
            (self.folder / "site-packages" / f"{name}.py").write_text(code)
        (self.folder / "load.py").write_text(f"{PRELUDE}{imports}\nif os.getenv('RECORDS'): sys.exit()\n{script}")
        self._command = ["sh", "-c", command]
        warm = self._stack.enter_context(closing(starts.WarmStarts()))
        recorded = {"RECORDS": "1", "CLICKHOUSE_URL": "http://127.0.0.1:50001", **self.trust}
        first = recorded | {"SSL_CERT_FILE": BUNDLE}
        Program(self._command, first, 60, folder=self.folder, launcher=Launcher(None, [warm.recording()])).run()
        warm.prepare(recorded, monitor)
        self._launcher = Launcher(monitor, warm.variables(60))
        self.left_out = warm.left_out()
        return self

    def program(self, **options):
        environment = {"CLICKHOUSE_URL": "http://127.0.0.1:50002", **self.trust}
        return Program(self._command, environment, 60, folder=self.folder, launcher=self._launcher, **options)

    def output(self):
        return self.program().run().output

    def when_ready(self, action, **options):
        """Call `action` with the program once it has created the file `ready`."""

        def check():
            if (ready := self.folder / "ready").exists():
                ready.rename(self.folder / "was-ready")
                action(program)

        program = self.program(check=check, **options)
        return program.run()


@pytest.fixture
def warm(tmp_path, monkeypatch):
    (tmp_path / "site-packages").mkdir()
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site-packages"))
    monkeypatch.setattr(starts, "_FEWEST_MODULES", 1)
    with ExitStack() as stack:
        yield Warm(tmp_path, stack)


@pytest.mark.parametrize(("own", "kept"), [(None, None), ("/own.pem", None), ("/own.pem", BUNDLE)])
def test_an_import_may_read_a_variable_of_the_authority(warm, monkeypatch, own, kept):
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    if own:
        monkeypatch.setenv("SSL_CERT_FILE", own)
    if kept:
        warm.trust = {"SSL_CERT_FILE": kept}
    warm.prepare("print(is_warm, library.ROOTS)", library=f"{LIBRARY}; ROOTS = os.getenv('SSL_CERT_FILE')")
    assert warm.output() == f"True {kept or own}"


@pytest.mark.parametrize(
    "start", [f"env A=1 {PYTHON} load.py", f"cd . && {PYTHON} -u -m load", f"{PYTHON} -c 'import load'", "./script"]
)
def test_wrappers_arguments_and_streams(warm, start):
    (warm.folder / "script").write_text(f"#!{sys.executable}\nimport load")
    (warm.folder / "script").chmod(0o700)
    script = "print(json.dumps([is_warm, sys.argv[1:], input(), os.environ['PYTHONPATH']])); sys.exit(7)"
    exit = warm.prepare(script, f'echo given | ({start} "$CLICKHOUSE_URL") | cat; exit 5').program().run()
    assert json.loads(exit.output) == [True, ["http://127.0.0.1:50002"], "given", str(warm.folder / "site-packages")]
    assert exit.status == 5


@pytest.mark.parametrize(
    ("script", "status", "output"),
    [
        ("import atexit; atexit.register(print, is_warm); sys.exit(7)", 7, "True"),
        ("raise ValueError(is_warm)", 1, "ValueError: True"),
        ("print(is_warm, flush=True); os.kill(os.getpid(), signal.SIGUSR1)", -signal.SIGUSR1, "True"),
    ],
)
def test_exits(warm, script, status, output):
    exit = warm.prepare(script).program().run()
    assert (exit.status, exit.output.splitlines()[-1], "sitecustomize" in exit.output) == (status, output, False)


HOLDER = f"{LIBRARY}\ndef cycle(): pass\nclass Last:\n    def __del__(self, write=os.write): write(1, b'kept')\n"
AT_EXIT = {
    "a file": "out = open('/dev/stdout', 'a'); out.write('kept')",
    "a file in a library": "library.OUT = open('/dev/stdout', 'a'); library.OUT.write('kept')",
    "a second stdout": "library.OUT = open(1, 'w'); library.OUT.write('kept')",
    "a finalizer in a library": "library.LAST = library.Last()",
    "a generator in a library": (
        "def rows(write=os.write):\n    try: yield\n    finally: write(1, b'kept')\n"
        "library.ROWS = rows(); next(library.ROWS)"
    ),
    "a file of C code": (
        "library.CALLBACK = lambda: 0\n"
        "out = pyarrow.output_stream(pyarrow.OSFile('/dev/stdout', 'a'), buffer_size=99); out.write(b'kept')"
    ),
    "a buffer of the C library": "ctypes.CDLL(None).printf(b'kept')",
    "an exit handler that imports": "import atexit; atexit.register(lambda: print(__import__('library').WORD)); "
    "library.WORD = 'kept'",
    "a thread": "threading.Thread(target=lambda: threading.main_thread().join() or print('kept')).start()",
}


@pytest.mark.parametrize("script", AT_EXIT.values(), ids=AT_EXIT)
def test_the_exit_loses_nothing(warm, monkeypatch, script):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    imports = "import pyarrow" if "pyarrow" in script else "import ctypes, threading"
    assert warm.prepare(f"assert is_warm\n{script}", imports=imports, library=HOLDER).output() == "kept"


def test_the_exit_finalizes_what_an_import_has_created(warm):
    assert warm.prepare("assert is_warm", library=f"{HOLDER}LAST = Last()").output() == "kept"


def test_the_exit_does_not_empty_the_preloaded_modules(warm):
    script = "library.SET = {1}; seen = weakref.ref(library.SET, lambda _, write=os.write: write(1, b'emptied'))"
    script += "; library.SEEN = [seen, response := http.client.HTTPResponse(socket.socket())]; response.close()"
    assert warm.prepare(script, imports="import http.client, socket, weakref").output() == ""


def test_cold_restarts_follow_a_warm_start(warm):
    program = warm.prepare("print(is_warm); sys.exit(1)").program(should_restart=iter([True, True, False]).__next__)
    program.launcher = replace(program.launcher, has_cold_restarts=True)
    assert program.run().output.split() == ["True", "False", "False"]


def test_a_restart_has_another_hash_seed_and_other_ids(warm):
    script = "print(is_warm, hash('a'), library.ID, numpy.random.random()); sys.exit(1)"
    restarts = iter([True, True, False])
    exit = warm.prepare(script, imports="import numpy.random").program(should_restart=lambda: next(restarts)).run()
    are_warm, seeds, ids, numbers = zip(*map(str.split, exit.output.splitlines()), strict=True)
    assert (set(are_warm), seeds[0] != seeds[1] != seeds[2], ids[0] != ids[1] != ids[2]) == ({"True"}, True, True)
    assert len(set(numbers)) == 3


@pytest.mark.parametrize(
    ("before", "code"),
    [
        ("", "URL = os.environ['CLICKHOUSE_URL']"),
        ("", "FOLDER = os.getenv('CHSIM_STATE_DIR')"),
        ("os.environ['RETRIES'] = '3'", "RETRIES = os.getenv('RETRIES')"),
        ("os.environ['RETRIES'] = '3'", "HAS_RETRIES = 'RETRIES' in list(os.environ)"),
        ("", "open('started', 'w').close()"),
        ("", "os.system('true')"),
        ("", "SOURCE = open(__file__)"),
        ("", "import threading; threading.Thread(target=threading.Event().wait, daemon=True).start()"),
        ("", "import ctypes as c; l = c.CDLL(None); l.pthread_create(c.byref(c.c_ulong()), None, l.pause, None)"),
    ],
)
def test_an_import_that_depends_on_the_start_is_left_to_it(warm, before, code):
    script = "print(is_warm, settings.PID == os.getpid())"
    warm.prepare(script, imports=f"{before}\nimport settings", settings=f"{LIBRARY}\n{code}")
    assert warm.output() == "True True"


@pytest.mark.parametrize(
    ("code", "reason"),
    [
        ("URL = dict(os.environ)['CLICKHOUSE_URL']", "settings reads CLICKHOUSE_URL"),
        ("URL = {k.lower(): v for k, v in os.environ.items()}['clickhouse_url']", "settings reads CLICKHOUSE_URL"),
        ("URL = os.environb[b'CLICKHOUSE_URL'].decode()", "settings reads CLICKHOUSE_URL"),
        ("from sys import argv; URL = argv[1]", "settings reads the command line"),
        ("import sys; URL = sys.orig_argv[-1]", "settings reads the command line"),
        ("URL = os.popen('echo $CLICKHOUSE_URL').read().strip()", "settings starts a process"),
    ],
)
def test_an_installed_package_gets_the_address_of_its_own_run(warm, code, reason):
    command = f'exec {PYTHON} load.py "$CLICKHOUSE_URL"'
    warm.prepare("print(is_warm, settings.URL)", command, "import settings", settings=f"import os; {code}")
    assert (warm.output(), warm.left_out) == ("True http://127.0.0.1:50002", [reason])


def test_other_arguments_than_an_import_has_read_get_a_cold_start(warm):
    command = f"{PYTHON} load.py full; [ $RECORDS ] || {PYTHON} load.py recent"
    warm.prepare(
        "print(is_warm, settings.MODE)", command, "import settings", settings="import sys; MODE = sys.argv[1]"
    )
    assert warm.output().splitlines() == ["True full", "False recent"]


def test_libraries_whose_threads_survive_a_fork_are_preloaded(warm):
    script = "print(is_warm, numpy.ones((300, 300)).dot(numpy.ones(300))[0], len(pyarrow.array([1])))"
    warm.prepare(script, imports="import numpy, pyarrow")
    assert (warm.output(), warm.left_out) == ("True 300.0 1", [])


def test_a_python_without_pidfd_starts_warm(warm):
    warm.prepare("print(is_warm)", library=f"{LIBRARY}; del os.pidfd_open")
    assert warm.output() == "True"


def test_a_fork_has_none_of_its_parents_signal_handling(warm):
    script = "print(is_warm, signal.getsignal(signal.SIGCHLD) == signal.SIG_DFL, signal.set_wakeup_fd(-1))"
    assert warm.prepare(script).output() == "True True -1"


@pytest.mark.parametrize(("file", "is_shared"), [("errors.log", True), ("$(mktemp -p .)", False)])
def test_a_warm_start_is_watched_as_one_with_its_wrapper(warm, file, is_shared):
    with closing(SharingMonitor()) as monitor:
        script = "print(is_warm); open(os.environ['LOG'], 'a').write('.')"
        warm.prepare(script, f"export LOG={file}; {PYTHON} load.py", monitor=monitor)
        assert [warm.output(), warm.output()] == ["True", "True"]
        assert monitor.shared() == (f"changes {warm.folder}/errors.log" if is_shared else "")


def test_the_programs_own_module_is_not_replaced_by_an_installed_one(warm):
    (warm.folder / "settings.py").write_text(f"{LIBRARY}; NAME = 'own'")
    script = "print(is_warm, settings.NAME, settings.PID == os.getpid())"
    assert warm.prepare(script, imports="import settings", settings="NAME = 'other'").output() == "True own True"


def test_a_hidden_sitecustomize_still_runs(warm):
    warm.prepare("print(is_warm, sys.is_customized)", sitecustomize="import sys; sys.is_customized = True")
    assert warm.output() == "True True"


def test_another_script_or_a_further_descriptor_gets_a_cold_start(warm):
    other = f"{PYTHON} -c 'import os, library; print(library.PID != os.getpid())'"
    command = f"{PYTHON} load.py; {other}; {PYTHON} load.py 7< load.py"
    assert warm.prepare("print(is_warm)", command, "import decimal").output().split() == ["True", "False", "False"]


HANDLES_SIGTERM = """
if os.path.exists('was-ready'): sys.exit()
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
open('ready', 'w').close()
print(is_warm, signal.sigwaitinfo([signal.SIGTERM]).si_pid, flush=True)
"""


@pytest.mark.parametrize("start", ["exec {}", "{}; true", "setsid {} &"])
def test_sigterm_from_verify_reaches_the_fork_once(warm, start):
    second = "print(signal.sigtimedwait([signal.SIGTERM], 0.1))"
    warm.prepare(HANDLES_SIGTERM + second, start.format(f"{PYTHON} load.py"))
    exit = warm.when_ready(Program.stop_and_restart)
    is_warm, sender, again = exit.output.split()
    assert (is_warm, again, exit.restarts) == ("True", "None", 1)
    assert int(sender) != os.getpid()  # only the proxy signals it, or two signals could merge into one


def test_a_wrappers_signal_reaches_the_fork(warm):
    wait = 'until [ -e ready ] || [ "$RECORDS" ]; do sleep 0.01; done'
    command = f'{PYTHON} load.py & {wait}; [ "$RECORDS" ] || kill $!; wait $!'
    exit = warm.prepare(HANDLES_SIGTERM + "sys.exit(3)", command).program().run()
    assert (exit.status, exit.output.split()[0]) == (3, "True")


def test_a_kill_leaves_no_process_even_without_the_runs_output(warm):
    script = """
if os.path.exists('was-ready'): sys.exit()
if (child := os.fork()) == 0: os.setsid(); time.sleep(600)
open('pids', 'w').write(f'{os.getpid()} {child}' if is_warm else '')
open('ready', 'w').close()
time.sleep(600)
"""
    processes = []

    def kill(program):
        processes.extend(psutil.Process(int(pid)) for pid in (warm.folder / "pids").read_text().split())
        program.kill_and_restart()

    exit = warm.prepare(script, f"{PYTHON} load.py > /dev/null 2>&1").when_ready(kill)
    assert (exit.status, exit.restarts, len(processes)) == (0, 1, 2)
    wait_until(lambda: not any(map(is_running, processes)))

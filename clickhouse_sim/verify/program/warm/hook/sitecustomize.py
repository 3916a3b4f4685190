"""The code that runs inside a Python program for warm starts. It needs only the standard library of Python 3.10.

Python imports this module before the program, behind any wrapper. CHSIM_WARM then gives it one of three roles:

    record  List the installed modules that the program imports.
    serve   Be a parent: import those modules, and fork for each start. The fork returns from this module, so the
            interpreter runs the program as it would have after a cold start.
    start   Be a proxy: pass this process's input, output and environment to a parent, and end as the fork ends.

Modules are imported where they are needed, because each one here would lengthen every start.
"""

from __future__ import annotations

import marshal
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    import socket
    from collections.abc import Callable, Sequence
    from typing import Any, NoReturn

ROLE = "CHSIM_WARM"
PLAN, LEFT_OUT = "plan", "left-out"  # files beside the sockets of the parents
MODULE, VARIABLE = "m", "v"  # the first letters of a recording's lines

_SKIPPED = "CHSIM_WARM_SKIPPED"
_STATE = "CHSIM_STATE_DIR"
_MOST_SKIPPED = 8  # each repeats the imports
_RECORDING_BYTES = _REQUEST_BYTES = 2**20
_SITE_FOLDERS = ("site-packages", "dist-packages")
_MARSHAL_VERSION = 4
_THREAD_EXIT_SECONDS = 0.5
_FORK_SAFE_THREADS = ("jemalloc_bg_thd",)  # the allocator of pyarrow works without its thread

# What an import may not do ahead of a start, by audit event. A child process would inherit the parent's addresses.
_SIDE_EFFECTS = {
    "socket.connect": "opens a connection",
    "sqlite3.connect": "opens a database",
    "os.remove": "changes a file",
    "os.rename": "changes a file",
    **dict.fromkeys(("os.fork", "os.posix_spawn", "os.system", "subprocess.Popen"), "starts a process"),
}


def _main() -> None:
    role, _, path = os.environ.pop(ROLE, "").partition(":")
    given = dict(os.environ)
    _leave_path()
    if not hasattr(sys, "orig_argv") or sys.platform != "linux":
        role = ""
    if role == "start":
        _start(path)
    _import_hidden_sitecustomize()
    if role == "record":
        sys.meta_path.insert(0, _Recorder(path))
    elif role == "serve":
        try:
            _serve(path, {**given, ROLE: f"serve:{path}"})
        except BaseException:  # `site` would report it, and then run the program
            os._exit(1)


def _leave_path() -> None:
    """The program and its child processes see the search path that they would have without this module."""
    own = os.path.dirname(__file__)
    sys.path[:] = [folder for folder in sys.path if folder != own]
    others = [folder for folder in os.environ.pop("PYTHONPATH", own).split(os.pathsep) if folder != own]
    if others:
        os.environ["PYTHONPATH"] = os.pathsep.join(others)


def _import_hidden_sitecustomize() -> None:
    own = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    except ImportError:
        sys.modules[__name__] = own


def _identity() -> list[object]:
    """A parent can serve only a start with the same interpreter, options, script, folder and search path."""
    return [sys.executable, sys.orig_argv[1 : len(sys.orig_argv) - len(sys.argv) + 1], os.getcwd(), sys.path[:]]


def _with_short_path(use: Callable[[str], None], path: str) -> None:
    """The address of a socket has at most 107 bytes, and TMPDIR can be longer."""
    folder = os.open(os.path.dirname(path), os.O_PATH)
    try:
        use(f"/proc/self/fd/{folder}/{os.path.basename(path)}")
    finally:
        os.close(folder)


def _is_installed(path: str) -> bool:
    """A script's own modules, PYTHONPATH and editable installs are not."""
    return path.startswith(os.path.dirname(os.__file__)) or any(name in path.split(os.sep) for name in _SITE_FOLDERS)


# --- record --------------------------------------------------------------------------------------------------------


class _Recorder:
    """A finder that finds nothing. It writes to a mapped file, which is complete even if the program is killed."""

    def __init__(self, folder: str) -> None:
        import mmap
        from importlib.machinery import PathFinder

        self._find_in = PathFinder.find_spec
        with open(os.path.join(folder, f"{os.getpid()}.imports"), "w+b") as file:
            file.truncate(_RECORDING_BYTES)
            self._lines = mmap.mmap(file.fileno(), 0)
        self._pid = os.getpid()
        self._environment = dict(os.environ)
        self._write(ascii(([sys.executable, *sys.orig_argv[1:]], os.getcwd(), self._environment)))
        self._raw = os.environ._data.copy()  # type: ignore[attr-defined]  # far quicker to compare

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: object = None) -> None:
        if self._raw != os.environ._data:  # type: ignore[attr-defined]  # as with load_dotenv() before an import
            self._raw = os.environ._data.copy()  # type: ignore[attr-defined]
            for variable, _ in self._environment.items() ^ dict(os.environ).items():
                self._write(VARIABLE + variable)
        if path is None:
            own = self._find_in(name, [folder for folder in sys.path if not _is_installed(str(folder))])
            if own is None or own.origin is None:
                self._write(MODULE + name)
        elif all(_is_installed(str(folder)) for folder in path) and not name.endswith(".__main__"):
            self._write(MODULE + name)

    def _write(self, line: str) -> None:
        data = line.encode(errors="replace") + b"\n"
        if os.getpid() == self._pid and self._lines.tell() + len(data) < _RECORDING_BYTES:
            self._lines.write(data)


# --- serve ---------------------------------------------------------------------------------------------------------


def _serve(path: str, own_environment: dict[str, str]) -> None:
    """Return only in a fork."""
    import atexit
    import gc
    import socket

    identity, before = _identity(), dict(os.environ)
    imports = _Imports(os.path.dirname(path), own_environment)
    earlier = set(sys.modules)
    imports.run()
    preloaded = _Preloaded(sys.modules.keys() - earlier)
    changed = dict(os.environ.items() - before.items())
    gc.freeze()  # a collection would copy every page
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    _with_short_path(listener.bind, f"{path}.new")
    listener.listen(128)
    os.rename(f"{path}.new", path)
    forks = _Forks()
    while True:
        forks.wait_for(listener)
        proxy = listener.accept()[0]
        data, streams, *_ = socket.recv_fds(proxy, _REQUEST_BYTES, 3)
        request: dict[str, Any] = marshal.loads(data) if data else {"identity": None}
        if request["identity"] != identity or not imports.fit(request["environment"], request["arguments"]):
            proxy.close()
        elif pid := os.fork():
            forks.add(pid, proxy)
        else:
            for inherited in (listener, proxy, forks):
                inherited.close()
            _become_program(streams, request["environment"] | changed, request["arguments"], request["umask"])
            atexit.register(id, _AfterExitHandlers(preloaded.leave_intact))
            return
        for stream in streams:
            os.close(stream)


class _Forks:
    """Sends each proxy the pid of its fork, and then its exit status."""

    def __init__(self) -> None:
        import signal

        self._proxies: dict[int, socket.socket] = {}  # by the pid of the fork
        self._exits, self._wakeup = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)  # not every build has os.pidfd_open
        self._usual_wakeup = signal.set_wakeup_fd(self._wakeup, warn_on_full_buffer=False)
        self._usual_handler = signal.signal(signal.SIGCHLD, lambda number, frame: None)

    def add(self, pid: int, proxy: socket.socket) -> None:
        self._proxies[pid] = proxy
        _send(proxy, pid)

    def wait_for(self, listener: socket.socket) -> None:
        """Return when the next proxy connects. If one is killed meanwhile, kill its fork."""
        import select
        import signal

        while True:
            proxies = [proxy.fileno() for proxy in self._proxies.values() if proxy.fileno() >= 0]
            ready = select.select([listener.fileno(), self._exits, *proxies], [], [])[0]
            if self._exits in ready:
                os.read(self._exits, 4096)
            for pid, proxy in list(self._proxies.items()):
                has_ended, status = os.waitpid(pid, os.WNOHANG)
                if has_ended:
                    _send(proxy, os.waitstatus_to_exitcode(status))
                    proxy.close()
                    del self._proxies[pid]
                elif proxy.fileno() in ready:
                    os.kill(pid, signal.SIGKILL)
                    proxy.close()
            if listener.fileno() in ready:
                return

    def close(self) -> None:
        import signal

        signal.signal(signal.SIGCHLD, self._usual_handler)
        signal.set_wakeup_fd(self._usual_wakeup)
        os.close(self._exits)
        os.close(self._wakeup)
        for proxy in self._proxies.values():
            proxy.close()


def _send(proxy: socket.socket, number: int) -> None:
    import socket
    from contextlib import suppress

    with suppress(OSError):
        proxy.send(b"%d" % number, socket.MSG_NOSIGNAL)


class _Imports:
    """Imports the recorded modules in a parent, without keeping anything that belongs to one run.

    An import may not read a variable or an argument that varies between runs, not even in a copy of all variables.
    Nor may it do what a fork would share or skip. Such a package is left to the program: the parent begins again
    without it, before the import gets the value.
    """

    def __init__(self, folder: str, own_environment: dict[str, str]) -> None:
        import ast

        with open(os.path.join(folder, PLAN)) as file:
            self._modules, self._varying, self._has_varying_arguments = ast.literal_eval(file.read())
        self._folder, self._own_environment = folder, own_environment
        self._skipped: dict[str, str] = ast.literal_eval(os.environ.pop(_SKIPPED, "{}"))  # with the reasons
        self._environment = dict(os.environ)
        self._command = [sys.executable, *sys.orig_argv[1:]]
        self._arguments = sys.argv[:]
        self._package = ""  # the one that is being imported
        self._read: set[str] = set()
        self._written: set[str] = set()
        self._has_read_arguments = False

    def fit(self, environment: dict[str, str], arguments: list[str]) -> bool:
        """Return True if a start has the same values for all that the imports have read."""
        if self._has_read_arguments and arguments != self._arguments:
            return False
        return all(environment.get(name) == self._environment.get(name) for name in self._read)

    def run(self) -> None:
        from importlib import import_module

        descriptors = len(os.listdir("/proc/self/fd"))
        sys.addaudithook(self._audit)
        stop_watching = [self._watch_variables(), self._watch_arguments()]
        for name in self._modules:
            package = name.partition(".")[0]
            if package in self._skipped or name in sys.modules:
                continue
            self._package = package
            try:
                if _is_library(package):
                    import_module(name)
            except Exception:  # the program's own import fails in the same way, or has what this one lacks
                pass
            self._package = ""
            if len(os.listdir("/proc/self/fd")) > descriptors:
                self._skip(package, "leaves a file open")
            if _has_threads():
                self._skip(package, "starts a thread")
        for stop in stop_watching:
            stop()

    def _skip(self, package: str, reason: str) -> NoReturn:
        self._package = ""
        skipped = {**self._skipped, package: reason}
        with open(os.path.join(self._folder, LEFT_OUT), "a") as file:
            file.write(f"{package} {reason}\n")
        if len(skipped) > _MOST_SKIPPED:
            os._exit(1)
        os.execve(sys.executable, self._command, {**self._own_environment, _SKIPPED: ascii(skipped)})

    def _audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        if not self._package:
            return
        if event == "os.putenv":
            self._written.add(os.fsdecode(arguments[0]))
        elif event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR):
            if not (isinstance(arguments[0], int) or arguments[0] == os.devnull or _is_bytecode(arguments[0])):
                self._skip(self._package, "changes a file")
        elif event in _SIDE_EFFECTS and not (event == "os.rename" and _is_bytecode(arguments[0])):
            self._skip(self._package, _SIDE_EFFECTS[event])

    def _watch_variables(self) -> Callable[[], None]:
        """Return the function that ends the watch."""
        variables: Any = os._Environ
        usual_read, usual_list = variables.__getitem__, variables.__iter__

        def read(environment: Any, name: Any) -> Any:
            self._use_variable(os.fsdecode(name))
            return usual_read(environment, name)

        def list_names(environment: Any) -> Any:
            for name in self._varying:
                if name not in self._environment:  # the program sets it, and the list would lack it
                    self._use_variable(name)
            return usual_list(environment)

        def stop() -> None:
            variables.__getitem__, variables.__iter__ = usual_read, usual_list

        variables.__getitem__, variables.__iter__ = read, list_names
        return stop

    def _use_variable(self, name: str) -> None:
        if self._package and name not in self._written:
            self._read.add(name)
            if name in self._varying:
                self._skip(self._package, f"reads {name}")

    def _watch_arguments(self) -> Callable[[], None]:
        """As `_watch_variables`. A module's `__getattr__` is called for the attributes that it lacks."""
        hidden = {name: vars(sys).pop(name) for name in ("argv", "orig_argv")}

        def read(name: str) -> Any:
            if name not in hidden:
                raise AttributeError(f"module 'sys' has no attribute {name!r}")
            if self._has_varying_arguments:
                self._skip(self._package, "reads the command line")
            self._has_read_arguments = True
            return hidden[name]

        def stop() -> None:
            del vars(sys)["__getattr__"]
            vars(sys).update(hidden)

        vars(sys)["__getattr__"] = read
        return stop


def _is_library(package: str) -> bool:
    from importlib.util import find_spec

    if not (spec := find_spec(package)):
        return False
    places = [spec.origin] if spec.has_location else spec.submodule_search_locations
    return all(_is_installed(str(place)) for place in places or ())


def _is_bytecode(path: object) -> bool:
    return "__pycache__" in str(path) or ".pyc." in str(path)


def _has_threads() -> bool:
    """Return True if a fork would lack a thread, of Python or of C code.

    OpenBLAS ends its threads before a fork and starts them again on demand, so they are counted after a trial fork.
    """
    import time

    if not _other_threads():
        return False
    if (pid := os.fork()) == 0:
        os._exit(0)
    os.waitpid(pid, 0)
    deadline = time.monotonic() + _THREAD_EXIT_SECONDS
    while _other_threads():
        if time.monotonic() > deadline:
            return True
        time.sleep(0.005)
    return False


def _other_threads() -> list[str]:
    names = []
    for thread in set(os.listdir("/proc/self/task")) - {str(os.getpid())}:
        try:
            with open(f"/proc/self/task/{thread}/comm", errors="replace") as file:
                names.append(file.read().strip())
        except OSError:  # it has ended
            continue
    return [name for name in names if name not in _FORK_SAFE_THREADS]


class _Preloaded:
    """The modules that a parent has imported. Emptying them at a fork's exit takes a third of a short start."""

    def __init__(self, names: set[str]) -> None:
        self._names = names
        self._has_finalizer = _needs_finalizers()  # a fork cannot list the frozen objects
        # A frozen cycle is never freed, and so neither are the modules, nor the listings of their folders.
        self._kept: list[object] = [self, sys.path_importer_cache, *map(sys.modules.get, names)]

    def leave_intact(self) -> None:
        """Hide them from Python, which then empties only the program's own modules.

        Any of them may hold an object whose finalizer has work left, so such an object means the usual exit.
        """
        has_daemon_thread = len(sys._current_frames()) > 1  # it may still import
        if has_daemon_thread or self._has_finalizer or _needs_finalizers():
            return
        for name in self._names:
            sys.modules.pop(name, None)
        self._kept += sys.modules.values()  # so they are emptied even if a library refers to their functions


class _AfterExitHandlers:
    """`atexit` releases the arguments of its handlers after the last one, when non-daemon threads have ended."""

    def __init__(self, action: Callable[[], None]) -> None:
        self._action = action

    def __del__(self) -> None:
        self._action()


def _needs_finalizers() -> bool:
    import gc

    objects = gc.get_objects()
    try:
        kinds = {kind for kind in set(map(type, objects)) if hasattr(kind, "__del__")} - {_AfterExitHandlers}
        return any(_has_work_left(each) for each in objects if type(each) in kinds)
    except Exception:  # from a class of the program
        return True


def _has_work_left(each: Any) -> bool:
    """Return False if the object's finalizer is known to do nothing that the end of the process would not."""
    import io

    kind = type(each)
    if kind.__name__ == "generator":
        return bool(each.gi_frame and each.gi_code.co_name != "<genexpr>")
    if kind.__module__ == "socket" or kind in (io.FileIO, io.BytesIO, io.StringIO):  # these have no buffer to write
        return False
    if kind.__del__ is not io.IOBase.__del__:
        return True
    flushed_by_python = (sys.stdout, sys.stderr)
    if any(each is stream or each is getattr(stream, "buffer", None) for stream in flushed_by_python):
        return False
    return not each.closed and bool(each.writable())


def _become_program(streams: list[int], environment: dict[str, str], arguments: list[str], umask: int) -> None:
    os.setsid()
    os.umask(umask)
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    _show_state_folder(os.environ[_STATE], environment.get(_STATE, ""))
    os.environ.clear()
    os.environ.update(environment)
    sys.orig_argv[len(sys.orig_argv) - len(sys.argv) + 1 :] = arguments[1:]
    sys.argv[:] = arguments
    if numpy_random := sys.modules.get("numpy.random"):  # `random` seeds itself after a fork
        numpy_random.seed()


def _show_state_folder(parents: str, own: str) -> None:
    """verify finds a run's processes by this variable in /proc, which shows the memory that the parent began with."""
    with open("/proc/self/stat", "rb") as file:
        start, end = map(int, file.read().rpartition(b")")[2].split()[47:49])
    old, new = (os.fsencode(f"{_STATE}={folder}") for folder in (parents, own))
    if len(old) == len(new):
        with open("/proc/self/mem", "r+b", buffering=0) as memory:
            os.pwrite(memory.fileno(), os.pread(memory.fileno(), end - start, start).replace(old, new), start)


# --- start ---------------------------------------------------------------------------------------------------------


def _start(path: str) -> None:
    """Return only if the start must be cold."""
    import _socket

    signal = __import__("_signal")  # `signal` would import `enum`
    # One descriptor is that of the listing. A fork would lack any further one.
    if sorted(os.listdir("/proc/self/fd")) != ["0", "1", "2", "3"]:
        return
    os.umask(umask := os.umask(0))
    request = {"identity": _identity(), "environment": dict(os.environ), "arguments": sys.argv, "umask": umask}
    streams = b"".join(number.to_bytes(4, sys.byteorder) for number in range(3))
    parent = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
    usual_mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # the fork may be ready first
    try:
        _with_short_path(parent.connect, path)
        parent.sendmsg(
            [marshal.dumps(request, _MARSHAL_VERSION)], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, streams)]
        )
        pid = int(parent.recv(32))
    except (OSError, ValueError):
        parent.close()
        signal.pthread_sigmask(signal.SIG_SETMASK, usual_mask)
        return
    _follow(parent, pid, signal)


def _follow(parent: Any, pid: int, signal: Any) -> None:
    """Pass all signals on to the fork, and end as it ends."""
    import fcntl

    fcntl.fcntl(parent.fileno(), fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(parent.fileno(), fcntl.F_SETFL, os.O_NONBLOCK | os.O_ASYNC)
    while True:
        try:
            status = int(parent.recv(32) or -signal.SIGKILL)
            break
        except BlockingIOError:
            received = signal.sigwaitinfo(signal.valid_signals())
        if received.si_signo != signal.SIGIO:
            try:  # noqa: SIM105
                os.kill(pid, received.si_signo)
            except ProcessLookupError:
                pass
    if status < 0:
        if status != -signal.SIGKILL:
            signal.signal(-status, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [-status])
        os.kill(os.getpid(), -status)
    os._exit(status)


if __name__ == "sitecustomize":
    _main()

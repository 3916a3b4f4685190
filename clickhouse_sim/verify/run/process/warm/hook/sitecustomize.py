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
    from typing import Any

ROLE = "CHSIM_WARM"
PLAN = "plan"
MODULE, VARIABLE = "m", "v"  # the first letters of a recording's lines

_SKIPPED = "CHSIM_WARM_SKIPPED"
_STATE = "CHSIM_STATE_DIR"
_USELESS = "/dev/null/unavailable"  # as a URL, a port or a folder
_MOST_SKIPPED = 8  # each repeats the imports
_RECORDING_BYTES = _REQUEST_BYTES = 2**20
_SITE_FOLDERS = ("site-packages", "dist-packages")
_MARSHAL_VERSION = 4


def _main() -> None:
    role, _, path = os.environ.pop(ROLE, "").partition(":")
    given = dict(os.environ)
    _leave_path()
    if not hasattr(sys, "orig_argv") or not hasattr(os, "pidfd_open"):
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
    import gc
    import socket

    identity, before = _identity(), dict(os.environ)
    needed = {name: before.get(name) for name in _import_modules(path, own_environment)}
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
        if request["identity"] != identity or any(
            request["environment"].get(name) != needed[name] for name in needed
        ):
            proxy.close()
        elif pid := os.fork():
            forks.add(pid, proxy)
        else:
            for inherited in (listener, proxy, forks):
                inherited.close()
            _become_program(streams, request["environment"] | changed, request["arguments"], request["umask"])
            return
        for stream in streams:
            os.close(stream)


class _Forks:
    """Sends each proxy the pid of its fork, and then its exit status."""

    def __init__(self) -> None:
        self._running: dict[int, tuple[int, socket.socket]] = {}  # the pid and the proxy, by pidfd

    def add(self, pid: int, proxy: socket.socket) -> None:
        self._running[os.pidfd_open(pid)] = pid, proxy
        _send(proxy, pid)

    def wait_for(self, listener: socket.socket) -> None:
        """Return when the next proxy connects. If one is killed meanwhile, kill its fork."""
        import select
        import signal

        while True:
            proxies = [proxy.fileno() for _, proxy in self._running.values() if proxy.fileno() >= 0]
            ready = select.select([listener.fileno(), *proxies, *self._running], [], [])[0]
            for pidfd, (pid, proxy) in list(self._running.items()):
                if pidfd in ready:
                    _send(proxy, os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
                    proxy.close()
                    os.close(pidfd)
                    del self._running[pidfd]
                elif proxy.fileno() in ready:
                    os.kill(pid, signal.SIGKILL)
                    proxy.close()
            if listener.fileno() in ready:
                return

    def close(self) -> None:
        for pidfd, (_, proxy) in self._running.items():
            os.close(pidfd)
            proxy.close()


def _send(proxy: socket.socket, number: int) -> None:
    import socket
    from contextlib import suppress

    with suppress(OSError):
        proxy.send(b"%d" % number, socket.MSG_NOSIGNAL)


def _import_modules(path: str, own_environment: dict[str, str]) -> set[str]:
    """Return the variables that the imports have read.

    An import that depends on the run, or that does something which a fork would share or skip, is left to the
    program. The parent then begins again without that package.
    """
    import ast
    import threading
    from importlib import import_module
    from importlib.util import find_spec

    with open(os.path.join(os.path.dirname(path), PLAN)) as file:
        modules, varying = ast.literal_eval(file.read())
    skipped, read, written = os.environ.pop(_SKIPPED, "").split(), set[str](), set[str]()
    package = ""

    def skip_package() -> None:
        if len(skipped) >= _MOST_SKIPPED:
            os._exit(1)
        environment = {**own_environment, _SKIPPED: " ".join([*skipped, package])}
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], environment)

    def audit(event: str, arguments: tuple[Any, ...]) -> None:
        if not package:
            return
        if event == "os.putenv":
            written.add(os.fsdecode(arguments[0]))
        elif event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR):
            file = arguments[0]
            if not (isinstance(file, int) or file == os.devnull or "__pycache__" in str(file)):
                skip_package()
        elif event in ("socket.connect", "sqlite3.connect", "os.remove", "os.fork"):
            skip_package()

    def list_variables(environment: Any) -> Any:
        names = list(usual_list(environment))
        listed.update({id(name): name for name in names})
        return iter(names)

    def read_variable(environment: Any, name: Any) -> Any:
        """A copy of all variables is usually for a subprocess. If it is for more, a useless value must show that."""
        variable = os.fsdecode(name)
        if id(name) in listed:
            return _USELESS if variable in varying and variable not in written else usual_read(environment, name)
        if variable not in written:
            read.add(variable)
            if variable in varying:
                skip_package()
        return usual_read(environment, name)

    listed: dict[int, str] = {}  # the names that an iteration has produced, by their identity
    usual_read, usual_list = os._Environ.__getitem__, os._Environ.__iter__
    descriptors = len(os.listdir("/proc/self/fd"))
    sys.addaudithook(audit)
    os._Environ.__getitem__ = read_variable  # type: ignore[method-assign]
    os._Environ.__iter__ = list_variables  # type: ignore[method-assign]
    for name in modules:
        package = name.partition(".")[0]
        if package in skipped or name in sys.modules:
            continue
        try:
            if spec := find_spec(package):
                places = [spec.origin] if spec.has_location else spec.submodule_search_locations
                if all(_is_installed(str(place)) for place in places or ()):
                    import_module(name)
        except Exception:  # the program's own import fails in the same way, or has what this one lacks
            continue
        if threading.active_count() > 1 or len(os.listdir("/proc/self/fd")) > descriptors:
            skip_package()
    os._Environ.__getitem__, os._Environ.__iter__ = usual_read, usual_list  # type: ignore[method-assign]
    package = ""
    return read


def _become_program(streams: list[int], environment: dict[str, str], arguments: list[str], umask: int) -> None:
    os.setsid()
    os.umask(umask)
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    _show_state_folder(os.environ[_STATE], environment.get(_STATE, ""))
    os.environ.clear()
    os.environ.update(environment)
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

    # One descriptor is that of the listing. A fork would lack any further one.
    if sorted(os.listdir("/proc/self/fd")) != ["0", "1", "2", "3"]:
        return
    os.umask(umask := os.umask(0))
    request = {"identity": _identity(), "environment": dict(os.environ), "arguments": sys.argv, "umask": umask}
    streams = b"".join(number.to_bytes(4, sys.byteorder) for number in range(3))
    parent = _socket.socket(_socket.AF_UNIX, _socket.SOCK_SEQPACKET)
    try:
        _with_short_path(parent.connect, path)
        parent.sendmsg(
            [marshal.dumps(request, _MARSHAL_VERSION)], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, streams)]
        )
        pid = int(parent.recv(32))
    except (OSError, ValueError):
        parent.close()
        return
    _follow(parent, pid)


def _follow(parent: Any, pid: int) -> None:
    """End as the fork ends. Pass on a wrapper's signals, but not those of verify, which also reach the fork."""
    import fcntl

    signal = __import__("_signal")  # `signal` would import `enum`
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    fcntl.fcntl(parent.fileno(), fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(parent.fileno(), fcntl.F_SETFL, os.O_NONBLOCK | os.O_ASYNC)
    while True:
        try:
            status = int(parent.recv(32) or -signal.SIGKILL)
            break
        except BlockingIOError:
            received = signal.sigwaitinfo(signal.valid_signals())
        if received.si_signo != signal.SIGIO and _is_from_wrapper(received.si_pid):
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


def _is_from_wrapper(sender: int) -> bool:
    try:
        return os.getsid(sender) == os.getsid(0)
    except ProcessLookupError:  # such as `kill`
        return True


if __name__ == "sitecustomize":
    _main()

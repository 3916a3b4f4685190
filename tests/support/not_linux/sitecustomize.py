"""With this folder on PYTHONPATH, Python looks as it does on macOS, and has 256 open files.

Native libraries still use Linux, and so does psutil, which has its own code for each system.
"""

import contextlib
import errno
import fcntl
import mmap
import os
import resource
import select
import signal
import socket
import subprocess
import sys
import sysconfig
import time
import types

LINUX_ONLY = {
    os: """fdatasync posix_fadvise posix_fallocate pipe2 pidfd_open memfd_create eventfd splice copy_file_range
        sched_getaffinity sched_setaffinity sched_getscheduler sched_setscheduler SCHED_BATCH waitid getrandom
        getxattr setxattr listxattr unshare O_DIRECT O_TMPFILE O_PATH O_NOATIME""",
    fcntl: "F_SETSIG F_SETPIPE_SZ F_GETPIPE_SZ F_ADD_SEALS",
    mmap: "MAP_POPULATE MADV_HUGEPAGE MADV_DONTFORK",
    resource: "prlimit RUSAGE_THREAD",
    select: "epoll poll POLLIN POLLOUT POLLRDHUP",
    signal: "sigtimedwait sigwaitinfo pidfd_send_signal SIGRTMIN SIGPWR",
    socket: """TCP_KEEPIDLE TCP_QUICKACK TCP_CORK TCP_USER_TIMEOUT SO_PEERCRED SOCK_CLOEXEC SOCK_NONBLOCK AF_NETLINK
        MSG_CMSG_CLOEXEC MSG_MORE""",
    time: "CLOCK_BOOTTIME",
}
LONGEST_SOCKET_PATH = 103


def refuse_linux_file(path):
    if isinstance(path, str | bytes | os.PathLike):
        is_linux = f"{os.fsdecode(path)}/".startswith(("/proc/", "/sys/", "/dev/shm/"))
        if is_linux and not is_called_by_psutil():
            raise FileNotFoundError(errno.ENOENT, "Only Linux has this file", path)


def is_called_by_psutil():
    frame = sys._getframe()
    while frame and frame.f_globals.get("__package__") != "psutil":
        frame = frame.f_back
    return frame is not None


def audit(event, arguments):
    if event in ("open", "os.listdir", "os.scandir"):
        refuse_linux_file(arguments[0])
    elif event == "ctypes.dlopen" and str(arguments[0]).startswith("libc.so"):
        raise OSError(f"{arguments[0]}: no such file")
    elif event == "ctypes.dlsym" and str(arguments[1]).startswith(("prctl", "inotify", "malloc_trim", "mallopt")):
        raise AttributeError(f"{arguments[1]}: symbol not found")
    elif event in ("socket.bind", "socket.connect") and arguments[0].family == socket.AF_UNIX:
        path = os.fsencode(arguments[1])
        if path.startswith(b"\0") or len(path) > LONGEST_SOCKET_PATH:
            raise OSError("AF_UNIX path is abstract or too long")


def stat(path, *, real=os.stat, **options):
    refuse_linux_file(path)
    return real(path, **options)


class Popen(subprocess.Popen):
    """The SQL engine ignores PYTHONPATH. That of members starts with the standard library, which may hide us."""

    def __init__(self, args, *others, **options):
        if list(args[1:4]) == ["-I", "-S", "-c"]:
            args = [*args[:4], f"exec(open({__file__!r}).read(), {{'__file__': ''}}); {args[4]}", *args[5:]]
        if path := (options.get("env") or {}).get("PYTHONPATH"):
            options["env"] = {**options["env"], "PYTHONPATH": f"{os.path.dirname(__file__)}{os.pathsep}{path}"}
        super().__init__(args, *others, **options)


with contextlib.suppress(ImportError):
    import psutil  # noqa: F401
sysconfig.get_config_vars()  # they are stored under the name of the platform
for module, names in LINUX_ONLY.items():
    for name in names.split():
        vars(module).pop(name, None)
sys.modules.pop("selectors", None)  # it chooses epoll or poll on import
import selectors  # noqa: E402

subprocess._PopenSelector = selectors.SelectSelector
subprocess.Popen = Popen
os.stat = stat
os.process_cpu_count = os.cpu_count  # as Python defines it without sched_getaffinity
sys.platform = "darwin"
sys.modules["inotify_simple"] = None
sys.modules["_scproxy"] = types.SimpleNamespace(_get_proxies=dict, _get_proxy_settings=dict)  # for urllib
if folder := os.environ.get("NOT_LINUX_PIDS"):  # lets a test check that a process has run this file
    os.makedirs(f"{folder}/{os.getpid()}", exist_ok=True)
sys.addaudithook(audit)
resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))  # on macOS, only the soft limit is so low

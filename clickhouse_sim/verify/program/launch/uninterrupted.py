"""Run a command so that no signal makes a held call fail: `python -I -S uninterrupted.py NUMBER,… COMMAND…`.

Linux never fails a rename on a local disk with EINTR, but it does while the call waits for a seccomp listener. That
is rare, unless the program has a timer. A tracer sees each signal before its handler runs, and then marks an
interrupted call with one of the numbers as one to restart (ptrace(2)).

Where tracing is forbidden, the command just runs. This is for x86-64, and imports little, since it precedes every
start of such a program.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys

_PEEKUSER, _POKEUSER, _CONT, _SEIZE, _LISTEN = 3, 6, 7, 0x4206, 0x4208
_FOLLOW_FORKS_AND_THREADS = 0x2 | 0x4 | 0x8
_EVENT_STOP = 128
_WAIT_FOR_THREADS_TOO = 0x40000000
_RESULT, _NUMBER = 10 * 8, 15 * 8  # the offsets of rax and orig_rax
_ERESTARTSYS, _ERESTARTNOINTR = -512, -513
_PR_SET_PTRACER = 0x59616D61
_LIBC = ctypes.CDLL(None)
_LIBC.ptrace.restype = ctypes.c_long


def _ptrace(request: int, pid: int, address: int = 0, data: int = 0) -> int:
    return int(_LIBC.ptrace(*map(ctypes.c_long, (request, pid, address, data))))


def _trace(pid: int, numbers: set[int]) -> None:
    """Agree with `_start_tracer` over stdin and stdout, and return when no traced process is left."""
    os.write(1, b"%d" % os.getpid())
    os.read(0, 1)  # Yama now allows it
    _ptrace(_SEIZE, pid, 0, _FOLLOW_FORKS_AND_THREADS)
    os.close(1)
    while True:
        try:
            thread, status = os.waitpid(-1, _WAIT_FOR_THREADS_TOO)
        except ChildProcessError:
            return
        if not os.WIFSTOPPED(status):
            continue
        event, number = status >> 16, os.WSTOPSIG(status)
        if event == _EVENT_STOP and number != signal.SIGTRAP:
            _ptrace(_LISTEN, thread)  # it stays stopped until SIGCONT
        elif event:
            _ptrace(_CONT, thread)
        else:
            if _ptrace(_PEEKUSER, thread, _NUMBER) in numbers and _ptrace(_PEEKUSER, thread, _RESULT) == _ERESTARTSYS:
                _ptrace(_POKEUSER, thread, _RESULT, _ERESTARTNOINTR)
            _ptrace(_CONT, thread, 0, number)


def _start_tracer(numbers: str) -> None:
    """It is no child of the program, and lacks the session, variables and output by which verify finds one."""
    (from_tracer, tracers_output), (tracers_input, to_tracer) = os.pipe(), os.pipe()
    command = [sys.executable, "-I", "-S", __file__, numbers, "--trace", str(os.getpid())]
    if (child := os.fork()) == 0:
        os.setsid()
        streams = [(os.POSIX_SPAWN_DUP2, tracers_input, 0), (os.POSIX_SPAWN_DUP2, tracers_output, 1)]
        os.posix_spawn(sys.executable, command, {}, file_actions=[*streams, (os.POSIX_SPAWN_CLOSE, 2)])
        os._exit(0)
    os.waitpid(child, 0)
    os.close(tracers_output)
    if tracer := os.read(from_tracer, 32):
        _LIBC.prctl(*map(ctypes.c_long, (_PR_SET_PTRACER, int(tracer), 0, 0, 0)))
        os.write(to_tracer, b".")
        os.read(from_tracer, 1)


def _main(numbers: str, *command: str) -> None:
    if command[0] == "--trace":
        _trace(int(command[1]), set(map(int, numbers.split(","))))
        return
    _start_tracer(numbers)
    for ignored_by_python in (signal.SIGPIPE, signal.SIGXFSZ):
        signal.signal(ignored_by_python, signal.SIG_DFL)
    with open("/proc/self/environ", "rb") as file:  # Python may have added a locale to its own copy
        variables = dict(line.split(b"=", 1) for line in file.read().split(b"\0") if b"=" in line)
    os.execvpe(command[0], command, variables)


if __name__ == "__main__":
    _main(*sys.argv[1:])

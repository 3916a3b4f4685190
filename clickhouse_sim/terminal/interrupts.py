"""Ctrl-C: end a command without a traceback, or defer it until a critical section ends."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import TracebackType

_AGAIN_SECONDS = 0.01


@contextmanager
def interrupted_quietly() -> Iterator[None]:
    """Around a whole process: a Ctrl-C leaves the block as KeyboardInterrupt, and after it, ends the process at once.

    Python turns a Ctrl-C into another error during some imports, and only prints one that arrives in a finalizer.
    """
    was_printed = False
    print_error, print_unraisable = sys.excepthook, sys.unraisablehook

    def on_error(kind: type[BaseException], error: BaseException, traceback: TracebackType | None) -> None:
        nonlocal was_printed
        if _is_interrupt(error):  # an extension module prints it, and raises ImportError instead
            was_printed = True
        else:
            print_error(kind, error, traceback)

    def on_unraisable(unraisable: sys.UnraisableHookArgs) -> None:
        if _is_interrupt(unraisable.exc_value):
            threading.Timer(_AGAIN_SECONDS, os.kill, [os.getpid(), signal.SIGINT]).start()
        else:
            print_unraisable(unraisable)

    sys.excepthook, sys.unraisablehook = on_error, on_unraisable
    try:
        yield
    except Exception as problem:
        if was_printed or _is_interrupt(problem):
            raise KeyboardInterrupt from None
        raise
    finally:
        if _is_default():
            signal.signal(signal.SIGINT, signal.SIG_DFL)


def _is_interrupt(problem: BaseException | None) -> bool:
    """Return whether an exception is a KeyboardInterrupt, or was raised while one was handled."""
    while problem is not None and not isinstance(problem, KeyboardInterrupt):
        problem = problem.__context__
    return problem is not None


@contextmanager
def interrupt_deferred(hurry: Callable[[], None] = lambda: None) -> Iterator[None]:
    """A Ctrl-C in the `with` block calls `hurry`, and raises KeyboardInterrupt at its end; a second one at once.

    Nothing changes in another thread than the main one, or where the program has a handler of its own.
    """
    if threading.current_thread() is not threading.main_thread() or not _is_default():
        yield
        return

    def defer(*_: object) -> None:
        signal.signal(signal.SIGINT, signal.default_int_handler)
        hurry()

    signal.signal(signal.SIGINT, defer)
    try:
        yield
    finally:
        if signal.signal(signal.SIGINT, signal.default_int_handler) is not defer:
            raise KeyboardInterrupt


@contextmanager
def signals_held(*numbers: signal.Signals) -> Iterator[None]:
    """These signals arrive after the `with` block, however many; at processes that it starts, never."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


@contextmanager
def terminated_as_interrupted() -> Iterator[None]:
    """SIGTERM and SIGHUP raise KeyboardInterrupt in the `with` block, so that its cleanup runs."""
    before = {number: signal.signal(number, signal.default_int_handler) for number in _terminating()}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


@contextmanager
def interrupted_once() -> Iterator[None]:
    """The first Ctrl-C, SIGTERM or SIGHUP in the `with` block raises KeyboardInterrupt. The process must then exit.

    Later ones are ignored, also after the block, so that they cannot abort the cleanup.
    """
    interrupted = False

    def interrupt(*_: object) -> None:
        nonlocal interrupted
        if not interrupted:
            interrupted = True
            raise KeyboardInterrupt

    numbers = [*_terminating(), signal.SIGINT] if _is_default() else _terminating()
    before = {number: signal.signal(number, interrupt) for number in numbers}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, signal.SIG_IGN if interrupted else handler)


def _terminating() -> list[signal.Signals]:
    """Under `nohup`, SIGHUP stays ignored."""
    return [signal.SIGTERM] if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN else [signal.SIGTERM, signal.SIGHUP]


def _is_default() -> bool:
    return signal.getsignal(signal.SIGINT) is signal.default_int_handler

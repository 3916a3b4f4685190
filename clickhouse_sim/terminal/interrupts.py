"""Defer Ctrl-C until a critical section ends."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager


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

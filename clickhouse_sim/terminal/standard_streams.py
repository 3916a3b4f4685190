"""Access to the standard streams, which the parent process may have closed."""

from __future__ import annotations

import errno
import sys
from typing import BinaryIO, TextIO


def standard_text() -> TextIO:
    """Standard input as text. Raises OSError when it is closed."""
    _refuse_closed(sys.stdin, "standard input")
    return sys.stdin


def standard_input() -> BinaryIO:
    """Its bytes. Raises as `standard_text`."""
    return standard_text().buffer


def refuse_closed_output() -> None:
    """Raises OSError when nothing can be answered: better nothing is done at all."""
    _refuse_closed(sys.stdout, "standard output")


def _refuse_closed(stream: object, name: str) -> None:
    if stream is None:
        raise OSError(errno.EBADF, f"{name} is closed; redirect it to a file, a pipe or /dev/null")

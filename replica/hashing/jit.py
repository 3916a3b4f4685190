"""Import numba and compile with it. Other modules take numba from here."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

__all__ = ["compiled", "intrinsic", "njit", "types"]


@contextmanager
def _without_coverage() -> Iterator[None]:
    """numba takes any `coverage` on the path for coverage.py, and fails if it is a folder of the user's project."""
    modules: dict[str, Any] = sys.modules
    imported = modules.get("coverage")
    if not hasattr(imported, "Coverage"):
        modules["coverage"] = None
    try:
        yield
    finally:
        modules["coverage"] = imported
        if imported is None:
            del modules["coverage"]


with _without_coverage():
    from numba import njit, types
    from numba.extending import intrinsic


def compiled(function: Callable[..., Any], signature: str | None = None) -> Any:
    """Compile now for a signature, or else on first use. Keep the code on disk if there is a writable place."""
    try:
        return njit(signature, cache=True)(function)
    except (RuntimeError, OSError):
        return njit(signature)(function)

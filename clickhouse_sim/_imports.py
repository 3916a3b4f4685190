"""Keep the user's modules apart from ours: `replica` and `coordinator` are common names.

pytest imports `clickhouse_sim` in every run, so this module imports neither package until another module needs them.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from importlib.machinery import ModuleSpec
from importlib.util import find_spec

_ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
_STANDALONE = ("__main__", "cli", "cli.entry", "testing", "testing.pytest_plugin")


class Finder:
    """Checks for a name clash and sets up logging before one of our modules is loaded. It finds nothing itself."""

    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        package, _, module = name.partition(".")
        if package == "clickhouse_sim" and module not in _STANDALONE:
            if clash := name_clash():
                raise ImportError(clash)
            _leave_logging_to_application()
        return None


def _leave_logging_to_application() -> None:
    """Not in `__init__.py`: a Ctrl-C during a slow import there would come before `chsim` can catch it."""
    import logging

    if not (logger := logging.getLogger("clickhouse_sim")).handlers:
        logger.addHandler(logging.NullHandler())


class PlainFinder:
    """Finds the modules of our packages without pytest's import hook. All other hooks still see them."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None = None, target: object = None) -> ModuleSpec | None:
        parents = name.split(".")[:-1]
        if not path or not parents or parents[0] not in ("clickhouse_sim", "replica", "coordinator"):
            return None
        if list(path) != [os.path.join(_ROOT, *parents)]:  # a package of the user's with the same name
            return None
        for finder in sys.meta_path[sys.meta_path.index(PlainFinder) + 1 :]:
            if finder is PlainFinder or type(finder).__module__.startswith("_pytest."):
                continue
            if hasattr(finder, "find_spec") and (spec := finder.find_spec(name, path, None)):
                return spec
        return None


def name_clash() -> str | None:
    """Return an error message if `import replica` or `import coordinator` would not give our package."""
    for name in ("coordinator", "replica"):
        if name in sys.modules:
            file, folders = (getattr(sys.modules[name], each, None) for each in ("__file__", "__path__"))
        elif spec := find_spec(name):
            file, folders = spec.origin, spec.submodule_search_locations
        else:
            continue
        ours = os.path.join(_ROOT, name, "__init__.py")
        if file != ours and os.path.realpath(found := file or next(iter(folders or ()), "")) != os.path.realpath(
            ours
        ):
            return (
                f"clickhouse-sim needs its own package `{name}`, but {found or f'sys.modules[{name!r}]'} has that "
                "name. Rename it or move it into a package. Alternatively, use `chsim up` or `chsim verify`, which "
                "run in their own processes."
            )
    return None


def own_path() -> list[str]:
    """Return `sys.path` for our own processes: the standard library, our packages, installed ones, then PYTHONPATH.

    The working directory is left out, unless our packages are in it.
    """
    standard = os.path.dirname(os.__file__)
    start = sys.path.index(standard) if standard in sys.path else 0
    given = [each for each in sys.path[:start] if not _is_working_directory(each)]
    return list(dict.fromkeys([standard, _ROOT, *filter(None, sys.path[start:]), *given]))


def child_environment() -> dict[str, str]:
    """Return the variables that give a new Python process `own_path`."""
    return {"PYTHONPATH": os.pathsep.join(own_path()), "PYTHONSAFEPATH": "1"}


def _is_working_directory(entry: str) -> bool:
    with suppress(OSError):
        return not entry or os.path.samefile(entry, os.curdir)
    return False

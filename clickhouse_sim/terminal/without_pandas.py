"""Keep pandas out of our own processes.

It is installed only because the SQL engine's package requires it, but pyarrow imports it when it first builds an
array, which takes about half a second. Library code must not call this: the importing program may need pandas.
"""

from __future__ import annotations

import sys


class _Finder:
    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> None:
        if name == "pandas":
            raise ModuleNotFoundError("chsim does not load pandas", name=name)


def hide_pandas() -> None:
    """Make pandas look uninstalled for the rest of the process."""
    sys.meta_path.insert(0, _Finder)

"""Load pyarrow without NumPy, which is optional to it and takes three quarters of its import time.

pyarrow then cannot convert arrays to or from NumPy for the rest of the process. NumPy itself can still be imported.
"""

from __future__ import annotations

import sys


class _Finder:
    @staticmethod
    def find_spec(name: str, path: object = None, target: object = None) -> None:
        if name == "numpy" and "pyarrow" in sys.modules and not hasattr(sys.modules["pyarrow"], "lib"):
            raise ModuleNotFoundError("this command loads pyarrow without NumPy", name=name)


def hide_numpy_from_pyarrow() -> None:
    """Make NumPy look uninstalled while pyarrow loads."""
    sys.meta_path.insert(0, _Finder)

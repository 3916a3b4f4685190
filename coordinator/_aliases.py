"""Keep the released import paths of moved modules working.

The old and the new name refer to one module object, so `isinstance`, pickles and monkeypatching work through either.
A module is loaded only when it is imported.
"""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType


class _AliasImporter:
    """A finder and loader. It does not derive from `importlib.abc`, which would slow down every command's start."""

    def __init__(self) -> None:
        self.targets: dict[str, str] = {}

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return alias_spec(name, self.targets[name]) if name in self.targets else None

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        sys.modules[module.__name__] = import_module(module.__spec__.loader_state)


_importer = _AliasImporter()
sys.meta_path.append(_importer)


def alias_spec(old: str, new: str) -> ModuleSpec:
    """Return a spec that imports the module `new` under the name `old`."""
    return ModuleSpec(old, _importer, loader_state=new)  # type: ignore[arg-type]


def register_aliases(package: str, moved: dict[str, str]) -> None:
    """Make each key of `moved` an alias of its value. Both are module names relative to `package`."""
    _importer.targets.update({f"{package}.{old}": f"{package}.{new}" for old, new in moved.items()})

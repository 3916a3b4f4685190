"""Each broken protocol is noticed: by the remembered history at once, by a search from the first seed on when asked.

What is drawn changes whenever a history asks for one more draw, so a few seeds after the remembered one may be tried.
"""

from __future__ import annotations

import importlib.util
import sys
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest


def _module(name: str) -> ModuleType:
    spec = importlib.util.spec_from_file_location(name, Path(__file__).with_name(f"{name}.py"))
    assert spec is not None
    assert spec.loader is not None
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


broken_protocols, searching = _module("broken_protocols"), _module("search_broken")
NAMES = sorted(path.stem for path in broken_protocols.FOLDER.glob("*.txt"))
FOUND = searching.remembered()
MORE_SEEDS = 12
LONGEST_SEARCH = 500


def test_there_are_many_and_all_were_found() -> None:
    assert len(NAMES) >= 34
    assert sorted(FOUND) == NAMES


@pytest.mark.parametrize("name", NAMES)
def test_a_broken_protocol_fits_the_source(name: str) -> None:
    assert broken_protocols.BrokenProtocol.read(broken_protocols.FOLDER / f"{name}.txt").edits


@pytest.mark.parametrize("found", FOUND.values(), ids=FOUND)
def test_the_remembered_history_notices_it(found: dict[str, Any]) -> None:
    failure = searching.play(found["broken"], found["plan"], found["seed"], found["seed"] + MORE_SEEDS, 110)
    assert failure is not None, f"search again: python tests/mutants/search_broken.py {found['broken']}"


@pytest.mark.search
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("name", NAMES)
def test_some_history_notices_it(name: str) -> None:
    assert searching.search(name, LONGEST_SEARCH, 3500)

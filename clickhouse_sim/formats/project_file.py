"""Find and parse the TOML file in which a project stores options of chsim."""

from __future__ import annotations

import os
import tomllib
from pathlib import Path
from typing import Any

from clickhouse_sim.formats.text import UndecodableText, text_of

PYPROJECT = "pyproject.toml"


def find_config() -> Path | None:
    """Return the nearest chsim.toml or pyproject.toml at or above the working directory, if it is meant for chsim."""
    try:
        here = Path.cwd()
    except FileNotFoundError:
        return None
    for folder in (here, *here.parents):
        for name in ("chsim.toml", PYPROJECT):
            if os.path.isfile(path := Path(os.path.relpath(folder / name))):
                return path if name != PYPROJECT or _has_section(path) else None
        if os.path.exists(folder / ".git"):
            break
    return None


def _has_section(path: Path) -> bool:
    """A broken pyproject.toml is an error only if it mentions the section."""
    try:
        tools = read_toml(path).get("tool")
    except (ValueError, UndecodableText):
        return b"tool.chsim" in path.read_bytes()
    except OSError:
        return False
    return isinstance(tools, dict) and "chsim" in tools


def read_toml(path: Path) -> dict[str, Any]:
    return tomllib.loads(text_of(path.read_bytes()))

"""List the migrations of a folder in their order, and recognize the tool that applies them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from itertools import pairwise
from pathlib import Path

from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.options.script import Runner

_NUMBER = re.compile(r"\d+")
_DOTTED_NUMBER = re.compile(r"\d+(?:[._-]\d+(?![^\W_]))*")  # as in V1_2__name.sql or 2024-01-15-name.sql
_BEGINS_WITH_NUMBER = re.compile(r"[Vv]?\d")
_NOT_CODE = (".md", ".txt", ".rst", ".json", ".sum", ".bak", ".orig", ".rej", ".swp", "~")
_SIGNS = {
    Runner.GOOSE: r"\+goose +up\b",
    Runner.DBMATE: r"migrate:up\b",
    Runner.LIQUIBASE: r"(changeset +\S[^\n:]*:|liquibase formatted sql)",
}


def is_migration(name: str) -> bool:
    """Return True for the name of a file of SQL that a runner applies."""
    return name.lower().endswith(".sql") and not name.lower().endswith(".down.sql") and not name.startswith(".")


def migrations_in(folder: Path, schema: Path | None = None) -> list[Path]:
    """Return the files of SQL, without subfolders and `schema`. Raises BadOptions if it has none, or other code."""
    files = sorted(
        path for path in folder.iterdir() if not (path.is_dir() or (schema and path.resolve() == schema.resolve()))
    )
    for path in files:
        if _BEGINS_WITH_NUMBER.match(path.name) and not path.name.lower().endswith((".sql", *_NOT_CODE)):
            raise BadOptions(
                f"{path} is a migration that is not SQL, so verify cannot apply this folder. Give the command of "
                "your migration tool in place of --migration"
            )
    if found := [path for path in files if is_migration(path.name)]:
        return found
    inner = next((path.parent for path in sorted(folder.rglob("*.sql")) if path.parent != folder), None)
    advice = f"Subfolders are not read: name one, such as {inner}" if inner else "Name the folder of your migrations"
    raise BadOptions(f"--migration {folder} has no .sql file to apply. {advice}")


def runner_of(texts: Mapping[Path, str]) -> Runner:
    """Recognize the runner by the names of the files, their marks, or its own file beside them."""
    if any((folder / "atlas.sum").exists() for folder in {path.parent for path in texts}):
        return Runner.ATLAS  # it can also read the formats of the others
    for runner, sign in _SIGNS.items():
        if any(re.search(rf"^[ \t]*--[ \t]*{sign}", text, re.IGNORECASE | re.MULTILINE) for text in texts.values()):
            return runner
    if any(path.name.lower().endswith(".up.sql") for path in texts):
        return Runner.GOLANG_MIGRATE
    return Runner.PLAIN


def in_order(files: Iterable[Path], runner: Runner) -> list[Path]:
    """Sort the files by their numbers. Raises BadOptions if that leaves their order open.

    Liquibase knows a changeset by its path and id, so its files may share a number, or have none.
    """
    pattern = _DOTTED_NUMBER if runner is Runner.PLAIN else _NUMBER
    versions = {}
    for path in files:
        found = pattern.search(path.name)
        if not found and runner is not Runner.LIQUIBASE:
            raise BadOptions(
                f"{path} has no number in its name, so its place among the migrations is unknown. Number it, or move "
                "it out of the folder. If the migrations rely on it, give it as --schema"
            )
        versions[path] = tuple(map(int, _NUMBER.findall(found[0]))) if found else ()
    ordered = sorted(versions, key=lambda path: (not versions[path], versions[path], path.name))
    for first, second in pairwise(ordered):
        if versions[first] == versions[second] and runner is not Runner.LIQUIBASE:
            raise BadOptions(
                f"{first} and {second} have the same number, so a runner refuses them or skips one. "
                "Give the newer one the next free number"
            )
    return ordered

"""Reduce a sequence of grants and revokes to the rows that ClickHouse shows (AccessRights.cpp). Functions block."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from functools import cache

from replica.api.commands.entities import ROLE, Right
from replica.definition.sql_engine.engine import connect

Path = tuple[str, ...]

_DEEPEST = {"DATABASE": 1, "TABLE": 2, "VIEW": 2, "DICTIONARY": 2, "COLUMN": 3}
_WITH_PARAMETER = ("NAMED_COLLECTION", "USER_NAME", "TABLE_ENGINE", "DEFINER", "SOURCE")


@cache
def _privileges() -> dict[str, tuple[str | None, str | None]]:
    """Return the level and the group of each privilege."""
    with connect() as connection:
        rows = connection.query("SELECT privilege, level, parent_group FROM system.privileges", "JSONCompactEachRow")
    return {name: (level, group) for name, level, group in map(json.loads, rows.data.splitlines())}


@cache
def _members(group: str) -> tuple[str, ...]:
    return tuple(name for name, (_, parent) in _privileges().items() if parent == group)


@cache
def _leaves(privilege: str) -> frozenset[str]:
    return frozenset().union(*map(_leaves, _members(privilege))) or frozenset({privilege} - {"NONE"})


def has_parameter(privilege: str) -> bool:
    """Return whether ON names something else than tables, as in `TABLE ENGINE ON Kafka`."""
    return all(_privileges().get(each, (None,))[0] in _WITH_PARAMETER for each in _leaves(privilege))


def _applicable(right: Right) -> frozenset[str]:
    leaves = _leaves(right.privilege)
    if has_parameter(right.privilege):
        return leaves
    levels = {each: _privileges().get(each, (None,))[0] or "" for each in leaves}
    return frozenset(each for each in leaves if _DEEPEST.get(levels[each], 0) >= len(right.path))


def _grouped(leaves: frozenset[str], group: str = "ALL") -> Iterator[str]:
    if _leaves(group) <= leaves:
        yield group
    elif _leaves(group) & leaves:
        for member in _members(group):
            yield from _grouped(leaves, member)


def reduced(rights: Iterable[Right]) -> tuple[Right, ...]:
    """Return the fewest rows that have the same effect when they are applied in order."""
    roles: dict[Path, bool] = {}
    held: dict[Path, frozenset[str]] = {(): frozenset()}
    grantable = dict(held)
    for right in rights:
        if right.privilege == ROLE:
            if not right.is_revoked:
                roles[right.path] = right.with_option or roles.get(right.path, False)
            elif not right.with_option:
                roles.pop(right.path, None)
            elif right.path in roles:
                roles[right.path] = False
            continue
        leaves = _applicable(right)
        for tree in (held, grantable):
            tree[right.path] = _at(tree, right.path)
            is_changed = right.with_option == (tree is grantable) or right.is_revoked == (tree is grantable)
            for path in (each for each in tree if is_changed and each[: len(right.path)] == right.path):
                tree[path] = tree[path] - leaves if right.is_revoked else tree[path] | leaves
    rows = []
    for path in sorted(held):
        had, could = (_at(tree, path[:-1]) if path else frozenset() for tree in (held, grantable))
        has, can = held[path], grantable[path]
        changes = (
            (had - has, False, True),
            ((could - can) & has, True, True),
            (has - had - can, False, False),
            (can - could, True, False),
        )
        rows += [Right(name, path, *flags) for leaves, *flags in changes for name in _grouped(leaves)]
    return (*rows, *(Right(ROLE, path, option) for path, option in sorted(roles.items())))


def allows(grantees: Sequence[Sequence[Right]], asked: Right) -> bool:
    """Return whether these users and roles together hold a privilege everywhere in its path."""
    inside = {each.path for rights in grantees for each in rights if _contains(asked.path, each.path)}
    return all(
        _applicable(replace(asked, path=path)) <= {leaf for rights in grantees for leaf in _held(rights, path)}
        for path in {asked.path, *inside}
    )


def _held(rights: Iterable[Right], path: Path) -> frozenset[str]:
    held: frozenset[str] = frozenset()
    for right in sorted(rights, key=lambda each: len(each.path)):
        if right.privilege == ROLE or not _contains(right.path, path):
            continue
        if not right.is_revoked:
            held |= _applicable(right)
        elif not right.with_option:
            held -= _applicable(right)
    return held


def _contains(outer: Path, inner: Path) -> bool:
    """A name that ends with `*` stands for all that begin like it."""
    return len(outer) <= len(inner) and all(
        name == step or (step.endswith("*") and name.startswith(step[:-1]))
        for step, name in zip(outer, inner, strict=False)
    )


def _at(tree: dict[Path, frozenset[str]], path: Path) -> frozenset[str]:
    return tree[path] if path in tree else _at(tree, path[:-1])

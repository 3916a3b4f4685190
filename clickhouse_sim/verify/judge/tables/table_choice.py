"""Choose the tables to compare, and match those whose names differ between runs."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import reduce
from itertools import groupby

from clickhouse_sim.verify.history.tables import Contents, Tables, matching_names, resolved_name
from clickhouse_sim.verify.options.errors import BadOptions

_WORD = re.compile(r"[^\W_]+")


def stored_table(option: str, given: str, tables: Tables) -> str:
    """As `resolved_name`, for the compared tables. A Distributed table stands for its local one."""
    if matching_names(given, tables.contents) or not matching_names(given, tables.distributed):
        return resolved_name(option, given, tables.contents)
    if (local := tables.shown(resolved_name(option, given, tables.distributed))) not in tables.contents:
        raise BadOptions(f"{option} {given}: its local table is missing or stores no rows. Name a table that does")
    return local


def selected(tables: Tables, names: Sequence[str], *, strict: bool) -> Tables:
    """Keep the tables of `--tables`, or all without `names`. With `strict`, an unknown name raises BadOptions."""
    if not names:
        return tables
    if strict:
        for given in names:
            stored_table("--tables", given, tables)
    kept = {
        tables.shown(name)
        for given in names
        for name in matching_names(given, tables.contents) or matching_names(given, tables.distributed)
    }
    return replace(tables, contents={name: each for name, each in tables.contents.items() if name in kept})


def without_scratch(found: Tables, first: Tables, second: Tables) -> tuple[Tables, list[str]]:
    """Remove the tables that do not exist after both runs without faults, and return their names.

    If both runs leave a table whose name has a generated part, it may be the program's result. It is kept under
    a name such as `default.events_*`, and several of one pattern are added up. If `found` has more of them than those
    runs, the ones that resemble theirs most are kept. `first` and `second` are as `read_tables` returned them.
    """
    stable = first.contents.keys() & second.contents.keys()
    common = _words(first.contents) & _words(second.contents)
    ones, others, candidates = (_by_pattern(each, stable, common) for each in (first, second, found))
    names = {name: name for name in found.contents if name in stable}
    shared = sorted(ones.keys() & others.keys())
    for group in shared:
        pattern, columns = group
        similar = candidates.get(group, {})
        if sum(each == pattern for each, _ in shared) > 1:
            pattern += f" ({', '.join(columns)})"
        elif not similar:  # the run may have missed an ALTER
            similar = next((tables for (each, _), tables in candidates.items() if each == pattern), {})
        names |= dict.fromkeys(_closest(similar, ones[group].values(), others[group].values()), pattern)
    contents: dict[str, Contents] = {}
    for name, each in found.contents.items():
        if new := names.get(name):
            contents[new] = _added(contents[new], each) if new in contents else each
    views = {name: names.get(shown, shown) for name, shown in found.views.items()}
    partition_columns = {names.get(name, name): each for name, each in found.partition_columns.items()}
    leftovers = [name for name in found.contents if name not in names]
    return replace(found, contents=contents, views=views, partition_columns=partition_columns), leftovers


def _words(names: Iterable[str]) -> set[str]:
    return {word for name in names for word in _WORD.findall(name)}


def _by_pattern(
    tables: Tables, stable: Collection[str], common: Collection[str]
) -> dict[tuple[str, tuple[str, ...]], dict[str, Contents]]:
    groups: dict[tuple[str, tuple[str, ...]], dict[str, Contents]] = defaultdict(dict)
    for name, each in tables.contents.items():
        if name not in stable:
            groups[".".join(_pattern(part, common) for part in name.split(".", 1)), each.columns][name] = each
    return groups


def _pattern(name: str, common: Collection[str]) -> str:
    """Replace the words that a run lacks with `*`, along with numbers next to them, such as the rest of a time."""
    words = groupby(_WORD.finditer(name), lambda word: word[0] not in common or word[0].isdigit())
    for run in reversed([list(run) for may_vary, run in words if may_vary]):
        if any(word[0] not in common for word in run):
            name = f"{name[: run[0].start()]}*{name[run[-1].end() :]}"
    return name


def _closest(
    candidates: Mapping[str, Contents], ones: Collection[Contents], others: Collection[Contents]
) -> list[str]:
    """Choose a candidate for each table of a run without faults, by the columns that are equal in both runs."""
    one, other = reduce(_added, ones), reduce(_added, others)
    columns = tuple(name for name in one.columns if one.distinct(name) == other.distinct(name))
    left, chosen = {name: each.projected(columns).rows for name, each in candidates.items()}, []
    for model in max(ones, others, key=len):
        rows = model.projected(columns).rows
        distances = {name: (each - rows).total() + (rows - each).total() for name, each in left.items()}
        if distances:
            chosen.append(min(distances, key=distances.__getitem__))
            del left[chosen[-1]]
    return chosen


def _added(one: Contents, other: Contents) -> Contents:
    copies = {
        replica: Counter(one.copies.get(replica, one.rows) + other.copies.get(replica, other.rows))
        for replica in {**one.copies, **other.copies}
    }
    return replace(
        one, copies=copies, unmerged=one.unmerged and other.unmerged and _added(one.unmerged, other.unmerged)
    )

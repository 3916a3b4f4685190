"""Counts with their nouns, and lists of names, for messages."""

from collections.abc import Iterable


def counted(count: int, thing: str) -> str:
    """Return `1 row` or `2,000 rows`. The noun must form its plural with -s."""
    return f"{count:,} {thing}{'' if count == 1 else 's'}"


def listed(things: Iterable[object], most: int = 3) -> str:
    """Return `a`, `a and b` or `a, b, c and 7 more`."""
    names = list(map(str, things))
    if len(names) > most + 1:
        names[most:] = [f"{len(names) - most:,} more"]
    return " and ".join(filter(None, [", ".join(names[:-1]), *names[-1:]]))

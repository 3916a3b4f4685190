"""Counts with their nouns, for messages."""


def counted(count: int, thing: str) -> str:
    """Return `1 row` or `2,000 rows`. The noun must form its plural with -s."""
    return f"{count:,} {thing}{'' if count == 1 else 's'}"

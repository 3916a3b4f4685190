"""Shrink a script that shows a difference."""

from dataclasses import replace


def shrunk(script, difference, first_difference):
    """Return a script from which no statement can be removed, and its difference, which is of the same kind.

    Removes runs of statements that halve in length, from the end to the start.
    """
    size = len(script.statements) // 2
    while size:
        before = script
        for end in range(len(script.statements), 0, -size):
            shorter = replace(script, statements=script.statements[: max(0, end - size)] + script.statements[end:])
            found = first_difference(shorter)
            if found is not None and found.kind == difference.kind:
                script, difference = shorter, found
        if size > 1 or script is before:
            size //= 2
    return script, difference

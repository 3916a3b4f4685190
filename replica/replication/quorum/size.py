"""The setting `insert_quorum`."""

from __future__ import annotations

from replica.api.errors import BadArguments

AUTO = "auto"


def quorum_size(text: str) -> int | None:
    """The number that the setting `insert_quorum` gives, None for `auto`. Raises BadArguments."""
    if text == AUTO:
        return None
    if not (text.isascii() and text.isdecimal()):
        raise BadArguments(f"setting insert_quorum must be a whole number or '{AUTO}', not {text!r}")
    return int(text)

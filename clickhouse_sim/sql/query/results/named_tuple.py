"""The value of a Tuple with element names. It has a module of its own so that output code needs no Arrow."""

from typing import Any


class NamedTuple(dict[str, Any]):
    """Printed as an object in JSON and as a tuple in text."""

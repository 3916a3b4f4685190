"""Extract the identity by which events are compared."""

from __future__ import annotations

from collections.abc import Mapping
from decimal import Decimal
from enum import StrEnum
from math import isfinite
from numbers import Integral, Real

Event = Mapping[str, object]
"""An event as it was read from JSON; `node_id` is taken where there is no `nodeId`."""


class IdentitySource(StrEnum):
    """Where an identity was found."""

    ID = "id"
    NODE_SEQUENCE = "node_sequence"
    NONE = "none"


_ID, _NODE_SEQUENCE, _NO_IDENTITY = IdentitySource.ID, IdentitySource.NODE_SEQUENCE, (None, IdentitySource.NONE)


def identity_of(event: Event | None) -> tuple[str | None, IdentitySource]:
    """Return an event's identity, or None, and its source.

    Use `id` if it is a non-empty string, otherwise `nodeId::sequence` if both are non-empty strings or numbers. 7,
    7.0 and "7" are equal. Null, booleans and objects are excluded, because unrelated events would share them.
    """
    if event is None:
        return _NO_IDENTITY
    identity = event.get("id")
    if identity and isinstance(identity, str):
        return identity, _ID
    node = event.get("nodeId")
    if node is None:
        node = event.get("node_id")
    sequence = event.get("sequence")
    if type(sequence) is not int or type(node) is not str or not node:  # skip for the usual types
        node, sequence = _spelled(node), _spelled(sequence)
        if node is None or sequence is None:
            return _NO_IDENTITY
    return f"{node}::{sequence}", _NODE_SEQUENCE


def _spelled(value: object) -> str | None:
    if isinstance(value, str):
        return value or None
    if isinstance(value, bool):
        return None
    if isinstance(value, Integral):
        return str(int(value))
    if isinstance(value, Decimal) and value.is_finite():
        return str(int(value)) if value == int(value) else f"{value:f}".rstrip("0")
    if isinstance(value, Real) and isfinite(number := float(value)):
        return str(int(number)) if number.is_integer() else repr(number)
    return None

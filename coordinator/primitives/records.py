"""Value classes for the request path."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TypeVar, dataclass_transform

T = TypeVar("T")


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def record(cls: type[T]) -> type[T]:
    """Make a hashable dataclass that is frozen for type checkers only.

    A dataclass that is frozen at run time takes three times as long to create, and each request creates several.
    """
    return dataclass(slots=True, unsafe_hash=True)(cls)

"""The execution of each type of log entry."""

from replica.operations.execute import execute

__all__ = ["execute"]

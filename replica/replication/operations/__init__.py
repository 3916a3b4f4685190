"""The execution of each type of log entry."""

from replica.replication.operations.execute import execute

__all__ = ["execute"]

"""Map expected exceptions to an error message and an exit code."""

from __future__ import annotations

from typing import Any

import click

from clickhouse_sim.cli.output.messages import complain
from clickhouse_sim.terminal.escaping import printable
from clickhouse_sim.terminal.standard_streams import refuse_closed_output

FAILED = 1
USAGE = 2
UNREACHABLE = 69
INTERRUPTED = 130
"""Exit code after SIGINT: 128 + 2."""


class Failure:
    """What to say, and the exit code."""

    __slots__ = ("exit_code", "sentence")

    def __init__(self, sentence: str, exit_code: int) -> None:
        self.sentence = sentence
        self.exit_code = exit_code


def failure_of(problem: Exception) -> Failure | None:
    """What to say of an expected problem; None for one that is a fault of the program."""
    from clickhouse_sim.access.secret import InvalidSecret
    from clickhouse_sim.cluster.errors import ClusterError, ClusterUnreachable, UnknownMember
    from clickhouse_sim.ingest.gateway.errors import DedupeConfigError, DedupeError
    from clickhouse_sim.ingest.partition_log.errors import (
        BadSetting,
        BrokerUnreachable,
        PartitionLogError,
        StorageUnavailable,
    )
    from clickhouse_sim.inspector.errors import InvalidSource
    from clickhouse_sim.simulation.model.errors import NotARun, ScenarioError
    from coordinator.api import CoordinationError, CoordinatorUnreachable, SessionLost
    from replica.api.errors import ClickHouseError, NetworkError, full_disk_advice, is_disk_full

    match problem:
        case NetworkError():
            return Failure(f"{problem.message} ({problem.name})", UNREACHABLE)
        case ClickHouseError():
            return Failure(f"{problem.message} ({problem.name})", FAILED)
        case ClusterUnreachable() | CoordinatorUnreachable() | SessionLost():
            return Failure(str(problem), UNREACHABLE)
        case UnknownMember() | DedupeConfigError():
            return Failure(str(problem), USAGE)
        case DedupeError():
            return Failure(f"{problem} ({problem.code})", FAILED)
        case NotARun() | ScenarioError() | InvalidSource():
            return Failure(str(problem), USAGE)
        case ClusterError() | CoordinationError():
            return Failure(str(problem), FAILED)
        case BrokerUnreachable() | StorageUnavailable():
            return Failure(str(problem), UNREACHABLE)
        case BadSetting() | InvalidSecret():
            return Failure(str(problem), USAGE)
        case PartitionLogError():
            return Failure(str(problem), FAILED)
        case OSError() if is_disk_full(problem):
            return Failure(full_disk_advice(problem), FAILED)
        case OSError():
            where = f"{problem.filename}: " if problem.filename else ""
            return Failure(f"{where}{problem.strerror or problem}", FAILED)
    return None


class PoliteGroup(click.Group):
    """A group of commands that end expected problems politely, with one sentence, and Ctrl-C without any."""

    def make_context(self, *arguments: Any, **options: Any) -> click.Context:
        try:
            return super().make_context(*arguments, **options)
        except KeyboardInterrupt:  # click would print "Aborted!" and exit with 1
            raise click.exceptions.Exit(INTERRUPTED) from None

    def invoke(self, context: click.Context) -> object:
        try:
            refuse_closed_output()
            return super().invoke(context)
        except click.ClickException as problem:
            from clickhouse_sim.access.redaction import redacted

            problem.message = printable(redacted(problem.message))  # type: ignore[misc]  # click prints it as it is
            raise
        except (click.exceptions.Exit, click.Abort):
            raise
        except BrokenPipeError:
            raise
        except KeyboardInterrupt:
            context.exit(INTERRUPTED)
        except Exception as problem:
            failure = failure_of(problem)
            if failure is None:
                raise
            complain(failure.sentence)
            context.exit(failure.exit_code)

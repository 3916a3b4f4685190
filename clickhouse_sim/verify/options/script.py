"""The statements that `--migration` applies, and the tools whose recovery verify can follow."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple


class Runner(StrEnum):
    """Every runner records a finished file, and never repeats it. They differ in what follows a failure."""

    GOLANG_MIGRATE = "golang-migrate"  # it waits for a person, who repeats the file or continues it
    GOOSE = "goose"
    DBMATE = "dbmate"
    ATLAS = "atlas"
    LIQUIBASE = "liquibase"
    PLAIN = "plain"

    @property
    def repeats_file(self) -> bool:
        """True if the next deploy applies the failed file from its start, with no person to skip a statement."""
        return self in (Runner.GOOSE, Runner.DBMATE, Runner.PLAIN)


class Step(NamedTuple):
    """One statement. The numbers count the steps of the script from 0."""

    sql: str  # with its data
    path: str
    line: int
    file_start: int  # the first step of its file
    section_start: int  # that of its section or changeset
    changes_session: bool  # SET or USE

    @property
    def location(self) -> str:
        return f"{self.path}:{self.line}"


@dataclass(frozen=True, slots=True)
class Script:
    """The new files, which are verified as one migration.

    The last fields describe all files, also the tables that the runs do not load. `cluster` is that of the last
    ON CLUSTER.
    """

    runner: Runner
    steps: tuple[Step, ...]
    cluster: str = ""
    has_replicated_tables: bool = False

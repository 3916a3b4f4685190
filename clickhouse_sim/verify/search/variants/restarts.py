"""A variant for a migration whose runner leaves the recovery to a person."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.search.variants.knowledge import Search


def resumed_file(search: Search) -> Iterator[Conditions]:
    """Continue at the failed statement, if the first run has repeated an earlier one."""
    process = search.conditions.process
    if search.clean.history.only_defines():
        return  # to repeat fewer of these is no worse
    if search.passed and search.seen.history.could_resume and not process.resumes:
        yield replace(search.conditions, process=replace(process, resumes=True))

"""An operator who decides which alternative of a remedy applies, from queries and from the named outside facts."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import chain

from clickhouse_sim.inspector.diagnosis.findings import Finding
from clickhouse_sim.inspector.diagnosis.remedies.steps import Alternative, Step
from replica.api.errors import ClickHouseError
from tests.remedies.console import renames
from tests.remedies.deployment import Keys, server_of
from tests.remedies.facts import Facts

# These ask for a decision. The operator agrees, and the judge then checks that no other row is lost.
_CONSENT = ("If the lost rows were", "If its rows can be given up", "If you can compare the rows")
_COMPARISON = re.compile(r"SELECT count\(\) FROM \(SELECT \* FROM (\S+) EXCEPT \w+ SELECT \* FROM (\S+)\)")


class Operator:
    """`sql` runs a query on a server, and returns its rows in Values format."""

    def __init__(self, sql: Callable[[str, str], Awaitable[str]], facts: Facts) -> None:
        self._sql, self._facts = sql, facts
        self._sides: dict[
            tuple[str, str], str
        ] = {}  # the table for each server and side table that is to be compared

    async def informed_steps(self, finding: Finding) -> list[Step]:
        """Return the steps of the alternatives whose conditions hold."""
        if finding.kind == "rows-detached":
            steps = await self._for_directories(finding)
        else:
            choices = [await self._steps_if_true(finding, alternative) for alternative in finding.alternatives]
            is_join = any("_chsim_new" in step.value for steps in choices for step in steps)
            steps = list(next(filter(None, choices)) if is_join else chain.from_iterable(choices))
        for step in steps:
            if found := _COMPARISON.fullmatch(step.value):
                self._sides[server_of(step.replica), found[1]] = found[2]
        return steps

    async def insert_saved_rows(self) -> None:
        """Insert the rows of the side tables that a table lacks and the application has not deleted."""
        for (server, side), table in list(self._sides.items()):
            with suppress(ClickHouseError):
                await self._sql(server, f"SET receive_timeout = 30; SYSTEM SYNC REPLICA {table}")
                lacking = await self._lacking(server, tuple(table.split(".", 1)))
                saved = await self._rows(server, f"SELECT * FROM {side}")
                rows = [row for row, copies in saved.items() for _ in range(min(copies, lacking[_key(row)]))]
                if rows:
                    await self._sql(
                        server, f"INSERT INTO {table} SETTINGS insert_deduplicate = 0 VALUES {', '.join(rows)}"
                    )
                del self._sides[server, side]

    async def _for_directories(self, finding: Finding) -> list[Step]:
        """Attach the directories if the table lacks all their rows, compare them if it lacks some, or drop them."""
        steps = {
            choice.condition.split()[-1]: choice.steps for choice in finding.alternatives if "For" in choice.condition
        }
        server, table = server_of(finding.replica), tuple(finding.table.split(".", 1))
        lacking = await self._lacking(server, table)

        def rows(step: Step, directory: str) -> Keys:
            return self._facts.rows_in_directory(server_of(step.replica), table, directory)

        if not any(lacking & rows(step, step.value.split("'")[1]) for step in steps["need"]):
            return list(steps["need"])
        old_names = {(step.replica, new): old for step in steps.get("lacks", ()) for old, new, _ in renames(step)}
        names = ((step, step.value.split("'")[1]) for step in steps.get("lacks", ()) if " ATTACH " in step.value)
        attached = sum((rows(step, old_names.get((step.replica, name), name)) for step, name in names), Counter())
        return list(steps["lacks"] if attached and attached <= lacking else finding.alternatives[0].steps)

    async def _lacking(self, server: str, table: tuple[str, ...]) -> Keys:
        if not (needed := self._facts.rows_in_source(server, table)):
            return needed
        present = await self._rows(server, f"SELECT k FROM {'.'.join(table)}")
        return needed - Counter({_key(row): copies for row, copies in present.items()})

    async def _steps_if_true(self, finding: Finding, alternative: Alternative) -> Sequence[Step]:
        condition, facts = alternative.condition, self._facts
        server, table = server_of(finding.replica), tuple(finding.table.split(".", 1))
        if query := re.match(r"If (SELECT .*|SHOW .*?) (fails|succeeds) ", condition):
            holds = await self._succeeds(server, query[1]) == (query[2] == "succeeds")
        elif " cannot convert a column" in condition:
            holds = await self._has_old_type(table, alternative.steps[-1])
        elif condition.startswith("If no insert went to more than one"):
            holds = not facts.an_insert_went_to_several(table)
        elif condition.startswith("If equal rows on different servers are copies"):
            holds = facts.equal_rows_are_copies(server, table)
        elif found := re.fullmatch(r"If (\S+) received every insert", condition):
            holds = not await self._lacking(server_of(found[1]), table)
        elif condition == "If it is down":
            holds = server_of(alternative.steps[0].replica) in facts.servers_down()
        elif condition.startswith("If no replica that was not read"):
            holds = not facts.servers_down()
        elif condition.startswith("If its disk is gone"):
            holds = facts.disk_is_gone(server, table)
        elif condition.startswith("If ZooKeeper was restored"):
            holds = facts.keeper_was_restored()
        elif address := re.match(r"If (\S+) is the server that had the address (\S+)", condition):
            holds = server_of(await self._sql(server_of(address[1]), "SELECT hostName()")) == server_of(address[2])
        else:
            holds = condition.startswith(_CONSENT)
        return alternative.steps if holds else ()

    async def _succeeds(self, server: str, query: str) -> bool:
        try:
            await self._sql(server, query)
        except ClickHouseError:
            return False
        return True

    async def _rows(self, server: str, query: str) -> Counter[str]:
        return Counter(re.findall(r"\([^()]*\)", await self._sql(server, query)))

    async def _has_old_type(self, table: tuple[str, ...], modify: Step) -> bool:
        column, old_type = modify.value.partition(" MODIFY COLUMN ")[2].split(" ", 1)
        where = f"database = '{table[0]}' AND table = '{table[1]}' AND column = '{column}' AND type = '{old_type}'"
        return (
            await self._sql(server_of(modify.replica), f"SELECT count() FROM system.parts_columns WHERE {where}")
            != "(0)"
        )


def _key(row: str) -> int:
    return int(re.match(r"\((\d+)", row)[1])

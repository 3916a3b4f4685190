"""An operator who decides which alternative of a remedy applies, from queries and from the named outside facts."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

from clickhouse_sim.inspector.diagnosis.findings import Finding
from clickhouse_sim.inspector.diagnosis.steps import Alternative, Step
from replica.api.errors import ClickHouseError
from tests.remedies.console import renames
from tests.remedies.deployment import Keys, server_of
from tests.remedies.facts import Facts

# These ask for a decision. The operator agrees, and the judge then checks that no other row is lost.
_CONSENT = ("If the lost rows were", "If its rows can be given up")


class Operator:
    """`sql` runs a query on a server, and returns its rows in Values format."""

    def __init__(self, sql: Callable[[str, str], Awaitable[str]], facts: Facts) -> None:
        self._sql, self._facts = sql, facts
        self._saved: dict[tuple[str, str], Counter[str]] = {}  # the rows to insert again, by server and table

    async def informed_steps(self, finding: Finding) -> list[Step]:
        """Return the steps of the alternatives whose conditions hold."""
        steps = []
        for alternative in finding.alternatives:
            steps += await self._steps_if_true(finding, alternative)
        return steps

    async def insert_saved_rows(self) -> None:
        """Insert the saved rows that a table lacks, once it accepts inserts."""
        for (server, table), rows in list(self._saved.items()):
            with suppress(ClickHouseError):
                await self._sql(server, f"SET receive_timeout = 30; SYSTEM SYNC REPLICA {table}")
                if missing := rows - await self._rows(server, f"SELECT * FROM {table}"):
                    await self._sql(server, f"INSERT INTO {table} VALUES {', '.join(sorted(missing.elements()))}")
                del self._saved[server, table]

    async def _steps_if_true(self, finding: Finding, alternative: Alternative) -> Sequence[Step]:
        condition, facts = alternative.condition, self._facts
        server, table = server_of(finding.replica), tuple(finding.table.split(".", 1))
        if condition.startswith("For each part"):
            is_wanted = "lacks" in condition
            return [step for step in alternative.steps if await self._lacks_rows(table, step) == is_wanted]
        if query := re.match(r"If (SELECT .*|SHOW .*?) (fails|succeeds) ", condition):
            holds = await self._succeeds(server, query[1]) == (query[2] == "succeeds")
        elif " cannot convert a column" in condition:
            holds = await self._has_old_type(table, alternative.steps[-1])
        elif re.match(r"If the rows of .* are saved", condition):
            holds = await self._save_rows(alternative.steps)
        elif condition.startswith("If the table lacks"):
            holds = await self._lacks_renamed_parts(alternative.steps)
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

    async def _lacks_rows(self, table: tuple[str, ...], step: Step) -> bool:
        """Compare the step's detached part with the table and with the source of the rows."""
        server, part = server_of(step.replica), step.value.split("'")[1]
        needed = self._facts.rows_in_source(server, table)
        if not (keys := self._facts.rows_in_directory(server, table, part) & needed):
            return False
        present = await self._rows(server, f"SELECT k FROM {'.'.join(table)}")
        return any(present[f"({key})"] < needed[key] for key in keys)

    async def _lacks_renamed_parts(self, steps: Sequence[Step]) -> bool:
        """Whether the steps attach rows that are needed, and neither duplicate nor detach any other."""
        folders = [(server_of(step.replica), table, old) for step in steps for old, _, table in renames(step)]
        attached = sum((self._facts.rows_in_directory(*folder) for folder in folders), Counter())
        server, table, _ = folders[0]
        replaced = {step.value.split("'")[1] for step in steps if " DETACH PART " in step.value}
        kept: Keys = Counter()
        detached: Keys = Counter()
        rows = await self._sql(server, f"SELECT k, _part FROM {table[0]}.`{table[1]}`")
        for key, part in re.findall(r"\((\d+),'(.*?)'\)", rows):
            (detached if part in replaced else kept)[int(key)] += 1
        needed = self._facts.rows_in_source(server, table)
        before, after = needed & (kept + detached), kept + attached
        is_doubled = any(after[key] > max(needed[key], 1) for key in attached)
        return before < (needed & after) and not is_doubled

    async def _save_rows(self, steps: Sequence[Step]) -> bool:
        """Save the rows of each table that the steps detach or restart."""
        for step in steps:
            if step.value.startswith(("DETACH TABLE ", "SYSTEM RESTART REPLICA ")):
                place = server_of(step.replica), step.value.split()[-1]
                with suppress(ClickHouseError):
                    self._saved[place] = await self._rows(place[0], f"SELECT * FROM {place[1]}")
        return bool(self._saved)

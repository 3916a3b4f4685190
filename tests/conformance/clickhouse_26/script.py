"""SQL scripts that run on the replicas of two systems.

A statement ends with `;` at the end of a line. It runs on r1, or on every replica if it starts with CREATE or DROP.
A line such as `-- r2` or `-- r1 r3` before it names other replicas, and `-- both` or `-- all` all of them. DB stands
for the script's own database.

A script has two replicas, and only its answers are compared. If its first line is `-- settled, 3 replicas`, the
replicas catch up around each statement except inserts, and their state is compared at the end.
"""

import re
from dataclasses import dataclass

REPLICAS = ("r1", "r2", "r3")

_HEADER = re.compile(r"-- settled, ([123]) replicas?\n")
_PLACE = re.compile(r"-- (both|all|r[123](?: r[123])*)\n")


@dataclass(frozen=True)
class Statement:
    """`on` is empty for the default replicas."""

    sql: str
    on: tuple[str, ...] = ()


@dataclass(frozen=True)
class Script:
    statements: tuple[Statement, ...]
    replicas: tuple[str, ...] = REPLICAS[:2]
    settles: bool = False

    @classmethod
    def parse(cls, text):
        header = _HEADER.match(text)
        replicas = REPLICAS[: int(header[1]) if header else 2]
        statements = []
        for sql in re.split(r";\s*$", text[header.end() :] if header else text, flags=re.MULTILINE):
            sql, on = sql.strip(), ()
            if place := _PLACE.match(sql):
                sql = sql[place.end() :]
                on = replicas if place[1] in ("both", "all") else tuple(place[1].split())
            if sql:
                statements.append(Statement(sql, on))
        return cls(tuple(statements), replicas, settles=bool(header))

    def replicas_of(self, statement):
        if statement.on:
            return statement.on
        return self.replicas if statement.sql.startswith(("CREATE", "DROP")) else self.replicas[:1]

    def __str__(self):
        lines = [f"-- settled, {len(self.replicas)} replicas"] if self.settles else []
        for statement in self.statements:
            if self.replicas_of(statement) != self.replicas_of(Statement(statement.sql)):
                lines.append(f"-- {' '.join(statement.on)}")
            lines.append(f"{statement.sql};")
        return "\n".join(lines) + "\n"

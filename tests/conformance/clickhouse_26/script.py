"""SQL scripts that run on the replicas of two systems.

A statement ends with `;` at the end of a line, and `DB` stands for the script's database. CREATE and DROP run on each
replica, and other statements on r1, unless a line such as `-- r2` or `-- all` precedes them. By default there are two
replicas, nothing waits for them, and only the answers are compared. With a first line `-- settled, 3 replicas`, it
runs like a generated script, whose tables must have the path `/t/DB/NAME`. Regression tests belong in `scripts/`.
"""

import re
from dataclasses import dataclass

REPLICAS = ("r1", "r2", "r3")

_HEADER = re.compile(r"-- settled, ([123]) replicas?\n")
_END = re.compile(r";[ \t]*(?:--.*)?$", re.MULTILINE)
_COMMENTS = re.compile(r"\s*(?:--.*(?:\n\s*|$))*")
_PLACE = re.compile(r"^\s*-- (both|all|r[123](?: r[123])*) *$", re.MULTILINE)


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
        for piece in _END.split(text):
            comments = _COMMENTS.match(piece)[0]
            sql, on = piece.removeprefix(comments).strip(), ()
            if place := _PLACE.search(comments):
                on = replicas if place[1] in ("both", "all") else tuple(place[1].split())
            if sql:
                statements.append(Statement(sql, on))
        return cls(tuple(statements), replicas, settles=bool(header))

    def replicas_of(self, statement):
        if statement.on:
            return statement.on
        return self.replicas if statement.sql.upper().startswith(("CREATE", "DROP")) else self.replicas[:1]

    def __str__(self):
        lines = [f"-- settled, {len(self.replicas)} replicas"] if self.settles else []
        for statement in self.statements:
            if self.replicas_of(statement) != self.replicas_of(Statement(statement.sql)):
                lines.append(f"-- {' '.join(statement.on)}")
            lines.append(f"{statement.sql};")
        return "\n".join(lines) + "\n"

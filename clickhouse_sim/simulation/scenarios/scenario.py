"""Parses scenarios: one step or expectation per line.

The first line is the title, and `#` starts a comment. A client step may end with `-> OUTCOME`, and any step may
begin with `until step N:`. Neither `#` nor `->` counts within quotes, and SQL may be written as a JSON string.
`GRAMMAR` defines the steps.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from types import MappingProxyType

from clickhouse_sim.simulation.model.errors import ScenarioError
from clickhouse_sim.simulation.world.events import Kind
from replica.api.errors import ClickHouseError
from replica.api.fault_points import Point
from replica.definition.metadata.settings import ServerSettings

OUTCOMES = ("stored", "queued", "duplicate", "not stored", "unknown", "done", "refused", "no rows")
_EXPECTATION = re.compile(rf"(.*?) -> ((?:{'|'.join(OUTCOMES)})(?: \(.*\))?|rows \(.*)")
_QUOTED = re.compile("|".join(rf"(?<!\w){quote}(?:[^{quote}\\]|\\.)*{quote}" for quote in "'`\""))
_COMMENT = re.compile(r"(?:^|\s)#")
_UNTIL = re.compile(r"until step ([0-9]{1,9}): (.+)")

_SECONDS = r"(?P<seconds>\d+(?:\.\d+)?)"
_NAME = r"[A-Za-z][A-Za-z0-9_-]*"
_WHO = rf"(?P<who>{_NAME})"
_BLOCK = rf"block (?P<block>\d{{1,15}}) into (?P<replica>{_NAME})(?: with token (?P<token>\S+))?"
_BLOCK += r"(?: with settings (?P<settings>.+))?"

GRAMMAR = MappingProxyType(
    {
        "replicas": rf"replicas (?P<names>{_NAME}(?: {_NAME})*)",
        "shard": rf"shard (?P<names>{_NAME}(?: {_NAME})*)",
        "table": r"table (?P<sql>CREATE .+)",
        "settings": r"settings (?P<settings>.+)",
        "crash": rf"{_WHO} is killed",
        "power": rf"{_WHO} loses power",
        "lose disk": rf"{_WHO} loses its disk",
        "fault": rf"{_WHO} gets the fault (?P<fault>\S+)",
        "pause at": rf"{_WHO} will pause at (?P<point>\S+)",
        "at point": rf"{_WHO} is at (?P<point>\S+)",
        "continue": rf"{_WHO} continues",
        "cancel": rf"{_WHO} cancels",
        "start": rf"{_WHO} starts",
        "pause": rf"{_WHO} is paused",
        "resume": rf"{_WHO} goes on",
        "cut": rf"{_WHO} is cut off from (?P<other>{_NAME})",
        "heal": rf"{_WHO} reaches (?P<other>{_NAME}) again",
        "lose reply": rf"the reply to the next (?P<multi>commit|block number|pull) of {_WHO} is lost",
        "lose replies": rf"{_WHO} gets no replies to multis",
        "lose requests": rf"no multis of {_WHO} arrive",
        "deliver": rf"multis of {_WHO} arrive again",
        "slow": rf"(?P<work>fetches|merges) of {_WHO} take {_SECONDS} s",
        "expire": rf"the session of {_WHO} expires",
        "restart": r"the coordinator restarts",
        "insert": rf"{_WHO} inserts {_BLOCK}",
        "begin": rf"{_WHO} begins to insert {_BLOCK}",
        "begin asking": rf"{_WHO} begins to ask (?P<replica>{_NAME}): (?P<sql>.+)",
        "answer": rf"{_WHO} is answered",
        "ask": rf"{_WHO} asks (?P<replica>{_NAME}): (?P<sql>.+)",
        "wait": rf"{_SECONDS} s pass",
        "run on": r"the cluster runs on",
        "quiet": r"everything is done",
        "once": rf"block (?P<block>\d{{1,15}}) is once on (?P<names>{_NAME}(?: {_NAME})*)",
        "not there": rf"block (?P<block>\d{{1,15}}) is not on (?P<names>{_NAME}(?: {_NAME})*)",
        "parts": rf"{_WHO} has the parts (?P<parts>\S+(?: \S+)*)",
        "queue": rf"the queue of {_WHO} has (?P<count>\d{{1,15}}) entr(?:y|ies)",
        "readonly": rf"{_WHO} is read-only",
        "writable": rf"{_WHO} is writable",
        "rows": r"rows are (?P<problem>lost|duplicated)",
        "watch": r"the picture shows (?P<table>.+)",
        "note": rf"note(?: when {_WHO} (?P<does>[a-z -]+))?: (?P<text>.+)",
    }
)
"""The steps: how each is written. `coordinator` may be one end of a link."""

RUN_ON_SECONDS = 90
"""Longer than the timeouts of a session, a client and a fetch."""

REQUESTS = ("insert", "ask", "begin", "begin asking")

_LONGEST_WAIT_SECONDS = 365 * 86400
_ASKED = frozenset({"insert", "answer", "ask"})
_CLIENTS = _ASKED | {"begin", "begin asking", "cancel", "note"}
_DECLARATIONS = ("replicas", "shard", "table", "settings")
_DOINGS = [kind.does for kind in Kind if kind.does]


@dataclass(frozen=True, slots=True)
class Step:
    """One line; `kind` is a key of the grammar, `values` what its names stand for, `expected` an outcome or empty.

    With `until`, the next line begins right after the run's step of that number, even if this one has not ended.
    """

    line: int
    text: str
    kind: str
    values: dict[str, str]
    expected: str = ""
    until: int | None = None

    @property
    def sentence(self) -> str:
        """The line without its `until` and its expected outcome."""
        text = self.text if self.until is None else self.text.partition(": ")[2]
        return text.removesuffix(f" -> {self.expected}")

    @property
    def request(self) -> str:
        """What a line of the kinds `REQUESTS` asks for."""
        return self.values.get("sql") or f"insert block {self.values['block']}"

    @property
    def seconds(self) -> float:
        """The virtual time that this line lets pass, if it names one."""
        if self.kind == "run on":
            return RUN_ON_SECONDS
        return float(self.values["seconds"]) if self.kind == "wait" else 0


@dataclass(frozen=True, slots=True)
class Scenario:
    """`create_table` holds the CREATE statements; without any, the standard table is used.

    `shards` divides the replicas, and is empty for one shard. `settings` apply to every server.
    """

    title: str
    replicas: tuple[str, ...]
    create_table: str
    steps: tuple[Step, ...]
    shards: tuple[tuple[str, ...], ...] = ()
    settings: ServerSettings = field(default_factory=ServerSettings)

    @classmethod
    def parse(cls, text: str) -> Scenario:
        """Raises ScenarioError."""
        title, steps = "", []
        for number, line in written_lines(text):
            if not title:
                title = line
            else:
                steps.append(_step(number, line))
        if not title:
            raise ScenarioError("the scenario is empty; its first line must be a title")
        named = [step for step in steps if step.kind == "replicas"]
        created = [step for step in steps if step.kind == "table"]
        for again in named[1:2]:
            raise ScenarioError(f"line {again.line}: {again.kind} may appear only once: {again.text!r}")
        replicas = tuple(named[0].values["names"].split()) if named else ("r1", "r2", "r3")
        if listed := [step for step in steps if step.kind == "shard"]:
            if named:
                raise ScenarioError(f"line {named[0].line}: the shard lines name the replicas, so omit this line")
            named, replicas = listed, tuple(name for step in listed for name in step.values["names"].split())
        if "coordinator" in replicas or len(set(replicas)) < len(replicas):
            raise ScenarioError(f"line {named[0].line}: replicas need distinct names, and none may be coordinator")
        story = tuple(step for step in steps if step.kind not in _DECLARATIONS)
        shards = tuple(tuple(step.values["names"].split()) for step in listed)
        _check_names(story, replicas)
        create_table = "\n;".join(step.values["sql"] for step in created)
        return cls(title, replicas, create_table, story, shards, _server_settings(steps))


def _server_settings(steps: list[Step]) -> ServerSettings:
    texts, settings = {}, ServerSettings()
    for step in steps:
        if step.kind == "settings":
            for assignment in step.values["settings"].split(","):
                name, _, value = assignment.partition("=")
                texts[name.strip()] = value.strip()
            texts.pop("strict", None)  # a setting of chsim 0.7, which a saved scenario may have
            try:
                settings = ServerSettings.from_text(texts)
            except ClickHouseError as problem:
                raise ScenarioError(f"line {step.line}: {problem.message}") from problem
    return settings


def written_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield each line that is not blank or a comment, with its number."""
    for number, line in enumerate(text.splitlines(), start=1):
        if comment := _COMMENT.search(_masked(line)):
            line = line[: comment.start()]
        if line := line.strip():
            yield number, line


def request_line(client: str, replica: str, sql: str) -> str:
    """Return the line that begins a request with exactly this SQL. It is quoted if it would not be read back."""
    start = f"{client} begins to ask {replica}: "
    with suppress(ScenarioError):
        if [_step(*line).values.get("sql") for line in written_lines(start + sql)] == [sql]:
            return start + sql
    return start + json.dumps(sql)


def _masked(line: str) -> str:
    """Return the line with its quoted texts blanked out, at the same positions."""
    return _QUOTED.sub(lambda quoted: "_" * len(quoted[0]), line)


def _unquoted(number: int, sql: str) -> str:
    """No statement begins with a double quote, so such text is a JSON string."""
    if not sql.startswith('"'):
        return sql
    try:
        text: str = json.loads(sql)
        text.encode()
    except ValueError as problem:
        raise ScenarioError(f"line {number}: SQL in double quotes must be one JSON string: {problem}") from None
    return text


def _step(number: int, line: str) -> Step:
    if until := _UNTIL.fullmatch(line):
        step = _step(number, until[2])
        if step.expected or step.until is not None or step.kind in _DECLARATIONS:
            raise ScenarioError(f"line {number}: `until step` needs one step without an outcome: {line!r}")
        return replace(step, text=line, until=int(until[1]))
    sentence, expected = line, ""
    if arrow := _EXPECTATION.fullmatch(_masked(line)):
        sentence, expected = line[: arrow.end(1)], line[arrow.start(2) :]
    if word := re.search(r" -> ([\w ]+)$", sentence):  # a lambda in SQL cannot end a statement
        raise ScenarioError(
            f"line {number}: {word[1]!r} is not a valid outcome; use one of {', '.join(OUTCOMES)}, rows (…)"
        )
    for kind, pattern in GRAMMAR.items():
        match = re.fullmatch(pattern, sentence)
        if match is not None:
            if arrow and kind not in _ASKED:
                raise ScenarioError(f"line {number}: only a client request can have an outcome: {line!r}")
            values = {name: value for name, value in match.groupdict().items() if value is not None}
            if "sql" in values:
                values["sql"] = _unquoted(number, values["sql"])
            if "point" in values and values["point"] not in list(Point):
                raise ScenarioError(f"line {number}: there is no such point; use one of {', '.join(Point)}")
            if "does" in values and values["does"] not in _DOINGS:
                raise ScenarioError(f"line {number}: a note cannot wait for that; use one of {', '.join(_DOINGS)}")
            if "seconds" in values and float(values["seconds"]) > _LONGEST_WAIT_SECONDS:
                raise ScenarioError(f"line {number}: at most {_LONGEST_WAIT_SECONDS} s, a year, can pass in one step")
            return Step(number, line, kind, values, expected)
    raise ScenarioError(f"line {number}: {line!r} is not a valid step; see docs/guides/play.md")


def _check_names(steps: tuple[Step, ...], replicas: tuple[str, ...]) -> None:
    for step in steps:
        names = [step.values.get("replica"), *step.values.get("names", "").split()]
        if step.kind not in _CLIENTS:
            names += [step.values.get("who"), step.values.get("other")]
        for name in filter(None, names):
            if name not in replicas and not (name == "coordinator" and step.kind in ("cut", "heal")):
                raise ScenarioError(f"line {step.line}: there is no replica {name}; use one of {', '.join(replicas)}")

"""The znodes of the distributed DDL queue and their text (ClickHouse: DDLTask.cpp and ExecutionStatus)."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from urllib.parse import unquote

from replica.api.errors import CannotParseText, ClickHouseError, error_class, error_with_code
from replica.protocol.quoting import escape, string_literal, unescape

QUEUE = "/clickhouse/task_queue/ddl"
HOSTS = "/clickhouse/task_queue/replicas"
TASK = re.compile(r"query-[0-9]{10}")

_TEXT = r"(?>[^\\\n]|\\.)*+"
# Later format versions only add lines.
_ENTRY = re.compile(
    rf"version: (?P<version>[1-9][0-9]{{0,8}})\nquery: (?P<query>{_TEXT})\n(?:hosts: \[(?P<hosts>.*)\]\n|(?!hosts))"
    r"(?:initiator: (?P<initiator>.*)\n)?(?:settings: (?P<settings>.*)\n)?"
    rf"(?:tracing: (?:.*\n){{4}})?(?:initial_query_id: (?P<query_id>{_TEXT})\n)?"
)
_SETTING = re.compile(r"(\w+) = (?:'((?>[^'\\]|\\.)*+)'|([^,]*))")
_NO_TRACING = "tracing: 00000000-0000-0000-0000-000000000000\n0\n\n0\n"
_EXCEPTION = re.compile(r"Code: [0-9]+\. DB::Exception: (.*)\. \(([A-Z_0-9]+)\)", re.DOTALL)


@dataclass(frozen=True, slots=True)
class DdlEntry:
    """The data of a `query-N` znode. Hosts are `host:port`."""

    query: str
    hosts: tuple[str, ...]
    initiator: str = ""
    settings: Mapping[str, str] = field(default_factory=dict)
    initial_query_id: str = ""
    version: int = 5

    def to_bytes(self) -> bytes:
        hosts = ",".join(f"'{host_znode(each)}'" for each in self.hosts)
        text = f"version: {self.version}\nquery: {escape(self.query)}\nhosts: [{hosts}]\n"
        text += f"initiator: {host_znode(self.initiator)}\n"
        if self.version >= 2 and self.settings:
            values = (f"{name} = {_literal(value)}" for name, value in self.settings.items())
            text += f"settings: {', '.join(values)}\n"
        if self.version >= 4:
            text += _NO_TRACING
        if self.version >= 5:
            text += f"initial_query_id: {escape(self.initial_query_id)}\n"
        if self.version >= 6:
            text += "is_backup_restore: 0\n"
        if self.version >= 7:
            text += "parent: -\n"
        return text.encode("utf-8", "surrogateescape")

    @classmethod
    def from_bytes(cls, data: bytes) -> DdlEntry:
        """Raises CannotParseText. Bytes that are not UTF-8 become lone surrogates."""
        return cls.from_text(data.decode("utf-8", "surrogateescape"))

    @classmethod
    def from_text(cls, text: str) -> DdlEntry:
        """Raises CannotParseText."""
        if not (found := _ENTRY.match(text)):
            raise CannotParseText("it does not start with the lines version, query and hosts")
        return cls(
            unescape(found["query"]),
            tuple(dict.fromkeys(map(unquote, re.findall(r"'([^']*)'", found["hosts"] or "")))),
            unquote(found["initiator"] or ""),
            {name: bare or unescape(quoted) for name, quoted, bare in _SETTING.findall(found["settings"] or "")},
            unescape(found["query_id"] or ""),
            int(found["version"]),
        )


@dataclass(frozen=True, slots=True)
class ExecutionStatus:
    """The data of `finished/HOST`. Code 0 is success."""

    code: int = 0
    message: str = ""

    @classmethod
    def of(cls, error: ClickHouseError) -> ExecutionStatus:
        message = error.message[:10_000].removesuffix(".")  # it must fit in a znode
        return cls(error.code, f"Code: {error.code}. DB::Exception: {message}. ({error.name})")

    def error(self) -> ClickHouseError | None:
        if found := _EXCEPTION.fullmatch(self.message):
            return error_class(self.code, found[2])(found[1])
        return error_with_code(self.code, self.message) if self.code else None

    def to_bytes(self) -> bytes:
        return f"{self.code}\n{escape(self.message)}".encode(errors="replace")

    @classmethod
    def from_bytes(cls, data: bytes) -> ExecutionStatus:
        """Unreadable data is a failure with code -1."""
        found = re.fullmatch(rf"(-?[0-9]{{1,10}})\n({_TEXT})", data.decode(errors="replace"))
        return cls(int(found[1]), unescape(found[2])) if found else cls(-1, "Cannot obtain error message")


@dataclass(frozen=True, slots=True)
class TaskZnodes:
    """The paths below one `query-N`."""

    name: str
    queue: str = QUEUE

    @property
    def number(self) -> int:
        return int(self.name.removeprefix("query-"))

    @property
    def root(self) -> str:
        return f"{self.queue}/{self.name}"

    @property
    def active(self) -> str:
        return f"{self.root}/active"

    @property
    def finished(self) -> str:
        return f"{self.root}/finished"

    @property
    def shards(self) -> str:
        return f"{self.root}/shards"

    def znode_of(self, host: str) -> str:
        return host_znode(host)

    def session_of(self, host: str) -> str:
        """Return the ephemeral znode that shows that the host follows this queue."""
        return f"{self.queue.rpartition('/')[0]}/replicas/{self.znode_of(host)}/active"

    def active_on(self, host: str) -> str:
        return f"{self.active}/{self.znode_of(host)}"

    def finished_on(self, host: str) -> str:
        return f"{self.finished}/{self.znode_of(host)}"

    def shard(self, hosts: Iterable[str]) -> str:
        return f"{self.shards}/{','.join(sorted(each.replace('/', '%2F') for each in hosts))}"


class DatabaseTask(TaskZnodes):
    """An entry in the log of a Replicated database, whose hosts are named `shard|replica`."""

    @property
    def attempt(self) -> str:
        """Ephemeral; the initiator has neither committed the entry nor given up."""
        return f"{self.root}/try"

    @property
    def committed(self) -> str:
        return f"{self.root}/committed"

    def znode_of(self, host: str) -> str:
        return host


def host_znode(host: str) -> str:
    """Escape `host:port` as `escapeForFileName` does."""
    name, colon, port = host.rpartition(":")
    return re.sub(rb"\W", lambda found: b"%%%02X" % found[0][0], name.encode()).decode() + colon + port


def session_znode(host: str) -> str:
    """Return the ephemeral znode that shows that a host's worker is connected."""
    return f"{HOSTS}/{host_znode(host)}/active"


def _literal(value: str) -> str:
    return value if re.fullmatch(r"-?[0-9]+", value) else string_literal(value)

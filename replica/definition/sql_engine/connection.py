"""The adapter of the `Connection` port: calls over a channel to the engine's process."""

from __future__ import annotations

import re
import threading
from collections.abc import Generator, Iterable, Mapping, Sequence
from contextlib import closing, suppress
from typing import Any

from replica.api.errors import (
    Aborted,
    ClickHouseError,
    OnlyDeclared,
    QueryWasCancelled,
    TimeoutExceeded,
    UnknownTable,
    error_class,
    error_with_code,
    full_tmpdir,
)
from replica.definition.sql_engine.port import PRIVATE_MARK, REFUSAL_MARK, Output
from replica.definition.sql_engine.process import EngineFrozen, EngineProcess
from replica.protocol.quoting import backquote, string_literal

_CODE = re.compile(r"Code: (\d+)\. (?:DB::\w*Exception: )?")
_NAME = re.compile(r"\.? \(([A-Z][A-Z0-9_]+)\)(?: \(version [^)]*\)+)?")
_RAW_BYTES = {0xDC00 + byte: f"\\x{byte:02X}" for byte in range(0x80, 0x100)}
_KEEPS_SESSION = re.compile(r"(SELECT|WITH|DESCRIBE|INSERT|DELETE|ALTER|ATTACH|DROP|CREATE (?!TEMPORARY)[A-Z]+) ")
_PRIVATE = re.compile(rf"`(\w+){PRIVATE_MARK}[\d_]*`|{PRIVATE_MARK}[\d_]*")
_NO_TABLES = re.compile(r"necessary to have the grant (SELECT|dictGet|SHOW COLUMNS)\b.*\(ACCESS_DENIED\)", re.DOTALL)
# NOT_ENOUGH_SPACE, or a code of file operations with the text of ENOSPC or EDQUOT.
_NO_SPACE = re.compile(
    r"\D*Code: (243\.|(74|75|76|94|95|481|1001)\..*(No space left|Disk quota exceeded))", re.DOTALL
)
_KILL_AGAIN_SECONDS = 0.05
_KILL_ATTEMPTS = 20


def engine_error(text: str) -> ClickHouseError:
    """Convert `Code: N. DB::Exception: message. (NAME)` to the error with that code."""
    text = _PRIVATE.sub(r"\1", text)
    code, names = _CODE.search(text), list(_NAME.finditer(text))
    if code is None:
        return ClickHouseError(text.strip())
    if not names:  # the message was cut at a NUL byte
        return error_with_code(int(code[1]), text[code.end() :])
    if _NO_TABLES.search(text):  # the same error, whether or not the mirror holds the table
        return UnknownTable("A table or dictionary cannot be read here: use INSERT … SELECT or a materialized view")
    name = names[-1]
    if _CODE.match(text, code.end()):  # chdb has wrapped the error in another
        return engine_error(text[code.end() : name.start()].rpartition(" (version ")[0] or text[code.end() :])
    message = text[code.end() : name.start()] + text[name.end() :]
    if name[1] == "FUNCTION_THROW_IF_VALUE_IS_NON_ZERO" and message.lstrip().startswith(REFUSAL_MARK):
        return OnlyDeclared(message.split(REFUSAL_MARK)[1])
    return error_class(int(code[1]), name[1])(message.strip())


class ChildConnection:
    """See `port.Connection`. Calls raise Aborted if the engine dies or freezes.

    `preamble` is SET and USE statements. It is run only if no idle session has run the same.
    """

    def __init__(self, process: EngineProcess, preamble: str = "") -> None:
        self._process, self._preamble = process, preamble
        self._channel, self._tag, is_prepared = process.acquire(preamble)
        self._pending = "" if is_prepared else preamble
        self._lock = threading.Lock()
        self._idle = threading.Event()  # cleared during a call, and left so by one that is abandoned
        self._idle.set()
        self._changed = self._cancelled = self._closed = False

    def query(self, sql: str, format: str = "TabSeparated", params: Mapping[str, str] | None = None) -> Output:
        header, data = self._begin("query", sql, format, params)
        self._idle.set()
        return Output(data, *header["counts"])

    def stream(self, sql: str, format: str) -> Generator[Output]:
        header, data = self._begin("stream", sql, format, None)
        while header["more"]:
            yield Output(data, *header["counts"])
            header, data = self._exchange()
        self._idle.set()
        yield Output(data, *header["counts"])

    def load(self, insert: str, format: str, chunks: Iterable[bytes | memoryview]) -> int:
        self._begin("load", insert, format, None)
        for chunk in filter(len, chunks):
            self._exchange({}, chunk)
        rows: int = self._exchange({})[0]["rows"]
        self._idle.set()
        return rows

    def link(self, parts: Mapping[str, str]) -> list[tuple[int, int]]:
        return [(rows, size) for rows, size in self._on_files("link", parts)]

    def set_part_uuid(self, folder: str, uuid: str) -> None:
        self._on_files("uuid", {folder: uuid})

    def remove(self, folders: Sequence[str]) -> None:
        self._on_files("remove", dict.fromkeys(folders, ""))

    def _on_files(self, call: str, paths: Mapping[str, str]) -> Any:
        return self._exchange({"call": call, "format": "", "params": dict(paths)})[0]["result"] if paths else []

    def set(self, settings: Mapping[str, str]) -> None:
        if settings:
            self.query("SET " + ", ".join(f"{backquote(n)} = {string_literal(v)}" for n, v in settings.items()))

    def cancel(self) -> None:
        with self._lock:
            if self._closed:
                return
            self._cancelled = True
        for _ in range(_KILL_ATTEMPTS):  # the query may not have reached the engine yet
            if self._idle.is_set() or self._kill() or self._idle.wait(_KILL_AGAIN_SECONDS):
                return

    def close(self) -> None:
        with self._lock:
            self._closed = True
        if self._idle.is_set() and not self._cancelled:
            state = None if self._changed else "" if self._pending else self._preamble
            self._process.release(self._channel, self._tag, state)
            return
        self._process.discard(self._channel)
        if not self._idle.is_set() and self._process.is_running:
            self._kill()
        self._idle.set()

    def _kill(self) -> bool:
        with closing(ChildConnection(self._process)) as other, suppress(ClickHouseError):
            return bool(other.query(f"KILL QUERY WHERE Settings['log_comment'] = '{self._tag}' ASYNC").data)
        return False

    def _begin(
        self, call: str, sql: str, format: str, params: Mapping[str, str] | None
    ) -> tuple[dict[str, Any], bytes]:
        assert self._idle.is_set() or self._cancelled, "an earlier call was abandoned"
        if self._pending:
            preamble, self._pending = self._pending, ""
            self.query(preamble)
            self._changed = False
        self._idle.clear()
        self._changed = self._changed or not _KEEPS_SESSION.match(sql)
        escaped = {name: value.translate(_RAW_BYTES) for name, value in (params or {}).items()}
        request = {"call": call, "format": format, "params": escaped}
        return self._exchange(request, sql.encode("utf-8", "surrogateescape"))

    def _exchange(
        self, request: dict[str, Any] | None = None, payload: bytes | memoryview = b""
    ) -> tuple[dict[str, Any], bytes]:
        if self._cancelled:
            raise QueryWasCancelled("Query was cancelled")
        try:
            if request is not None:
                self._channel.send(request, payload)
            header, data = self._channel.receive()
        except TimeoutError:
            self._process.stop()
            self._idle.set()
            raise TimeoutExceeded(
                f"The SQL engine was restarted because a query ran for more than {self._process.limits.seconds} s"
            ) from None
        except EngineFrozen:
            self._process.stop()
            self._idle.set()
            raise Aborted(
                f"The SQL engine (pid {self._process.pid}) was frozen, for example by SIGSTOP, and has been killed. "
                "It restarts with the next query: try again"
            ) from None
        except (EOFError, OSError):
            is_disk_full = self._process.is_disk_full  # the engine then cannot even write its reason
            reason = self._process.stop()
            self._idle.set()
            if is_disk_full:
                raise full_tmpdir("The SQL engine") from None
            raise Aborted(f"The SQL engine stopped ({reason}). It restarts with the next query: try again") from None
        if "error" in header:
            self._idle.set()
            if _NO_SPACE.match(header["error"]):
                raise full_tmpdir("The SQL engine")
            raise engine_error(header["error"])
        return header, data

"""The engine's process: confine it, then serve each channel from a thread of its own."""

from __future__ import annotations

import codecs
import ctypes
import os
import re
import shutil
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from importlib import import_module
from importlib.util import find_spec, module_from_spec
from pathlib import Path
from typing import Any

from replica.definition.sql_engine.channel import ACKNOWLEDGES_CHANNELS, Channel
from replica.definition.sql_engine.configuration import write_configuration
from replica.definition.sql_engine.landlock import landlock_version, restrict
from replica.definition.sql_engine.port import Limits

_READABLE = (
    *("/usr/share/zoneinfo", "/proc/self", "/proc/meminfo", "/proc/cpuinfo"),
    *("/sys/devices/system/cpu", "/sys/fs/cgroup", "/dev/urandom", "/dev/null", "/etc/ld.so.cache"),
)
_STACK_BYTES = 16 * 2**20
_INTERNAL_ERROR = re.compile(r"\D*Code: (49|1001|1002)\.")


class _RowsDropped(RuntimeError):
    """chdb has not stored all rows of an INSERT, and gave no reason."""


def main(standard_path: list[str], control: int, seconds: int, memory_bytes: int) -> None:
    """Accept channels from the socket `control`. The working directory is the scratch folder.

    `standard_path` is `sys.path` without site directories and PYTHONPATH.
    """
    scratch = Path.cwd()
    threading.stack_size(_STACK_BYTES)
    watcher = threading.Thread(target=_exit_with_parent, args=(scratch,), daemon=True)
    watcher.start()  # before the restriction, which would keep it from removing the folder
    sys.modules.update(dict.fromkeys(("pyarrow", "pandas", "numpy")))  # type: ignore[arg-type]  # slow and unused
    _chdb = _load_extension()
    if sys.version_info < (3, 12):  # early 3.11 releases drop the whole text of a C++ error that is not UTF-8
        codecs.register_error("strict", codecs.backslashreplace_errors)
    configuration = write_configuration(scratch, Limits(seconds, memory_bytes), os.environ["TZ"])
    confine(standard_path, scratch)
    connect = partial(_chdb.connect, f"file:data?config-file={configuration.name}")
    first = connect()  # stays open, since the engine stops with its last connection
    # The built-in `default` resolves table names to files.
    first.query("USE system; DROP DATABASE default; CREATE DATABASE default ENGINE = Atomic")
    with socket.socket(fileno=control) as parent:
        while (received := socket.recv_fds(parent, 8, 1))[1]:
            channel = Channel(socket.socket(fileno=received[1][0]))
            if ACKNOWLEDGES_CHANNELS:
                parent.send(b"A")
            threading.Thread(target=_serve, args=(channel, connect, received[0].hex()), daemon=True).start()
    watcher.join()


def _load_extension() -> Any:
    """Import `chdb._chdb` without `chdb/__init__.py`, which runs a query.

    That query would start the engine's thread pool before `confine`, which restricts only later threads.
    """
    if (package := find_spec("chdb")) is None:
        raise ModuleNotFoundError("No module named 'chdb'")
    sys.modules["chdb"] = module_from_spec(package)
    if sys.platform == "linux" and (extension := find_spec("chdb._chdb")):  # as chdb does, for its own allocator
        ctypes.CDLL(extension.origin, mode=sys.getdlopenflags() | os.RTLD_DEEPBIND)
    return import_module("chdb._chdb")


def confine(standard_path: list[str], scratch: Path) -> None:
    """Restrict this thread. The standard library stays readable, because it imports modules on first use."""
    if landlock_version():
        code = [*_standard_modules(standard_path), *_shared_libraries()]
        restrict([*_READABLE, *map(str, code)], str(scratch), listable=standard_path)


def _standard_modules(standard_path: list[str]) -> Iterator[Path]:
    """Select by name: the same folders hold `site-packages` and `sitecustomize`, which can contain secrets."""
    for entry in map(Path, standard_path):
        if entry.is_file():  # a zipped standard library
            yield entry
        for path in entry.glob("*"):
            if path.name.partition(".")[0] in sys.stdlib_module_names or path.name.startswith("_sysconfigdata"):
                yield path


def _shared_libraries() -> Iterator[Path]:
    """Yield the libraries that extension modules may link to: those in the folders of the loaded ones."""
    with suppress(OSError):  # no /proc
        maps = os.fsdecode(Path("/proc/self/maps").read_bytes())
        for folder in set(re.findall(r"(?m) (/.*)/lib[^/\n]*\.so[.\d]*$", maps)):
            yield from (path for path in Path(folder).glob("lib*.so*") if path.is_file())


def _exit_with_parent(scratch: Path) -> None:
    """Standard input closes when the parent ends, even by SIGKILL."""
    os.read(0, 1)
    with suppress(OSError):
        scratch = scratch.rename(scratch.with_suffix(".removed"))  # so that running queries add no files
    shutil.rmtree(scratch, ignore_errors=True)
    os._exit(0)


def _serve(channel: Channel, connect: Callable[[], Any], tag: str) -> None:
    with closing(channel), suppress(EOFError, OSError):
        while True:
            with closing(connect()) as connection:
                connection.query(f"SET ROLE NONE; SET log_comment = '{tag}'")  # KILL QUERY finds it by the tag
                while (request := channel.receive())[0]["call"] != "reset":
                    _answer(channel, connection, *request)


def _answer(channel: Channel, connection: Any, request: dict[str, Any], sql: bytes) -> None:
    started = int(time.time())
    try:
        _CALLS[request["call"]](channel, connection, sql, request["format"], request["params"])
    except RuntimeError as problem:
        may_hide_cause = isinstance(problem, _RowsDropped) or _INTERNAL_ERROR.match(str(problem))
        cause = may_hide_cause and (_memory_error(connection, started) or _disk_error(connection, started))
        channel.send({"error": cause or str(problem)})
    except UnicodeDecodeError as problem:  # the engine's message quotes binary data
        channel.send({"error": problem.object.decode("utf-8", "backslashreplace")})


def _memory_error(connection: Any, since: int) -> str:
    """Return the engine's last memory error, if it is recent. Some of its code turns one into another failure."""
    recent = f"SELECT last_error_message FROM system.errors WHERE code = 241 AND last_error_time >= {since}"
    with suppress(RuntimeError):
        if reason := connection.query(f"{recent} SETTINGS max_memory_usage = 0", "RawBLOB").bytes():
            message = re.sub(r"^Code: 241\. DB::Exception: |\. \(MEMORY_.*", "", reason.decode(errors="replace"))
            return f"Code: 241. DB::Exception: {message}. (MEMORY_LIMIT_EXCEEDED)"
    return ""


def _disk_error(connection: Any, since: int) -> str:
    """Return NOT_ENOUGH_SPACE if the engine has recently run out of space. It has freed what it wrote since."""
    is_full = "code = 243 OR match(last_error_message, 'No space left|Disk quota exceeded')"
    with suppress(RuntimeError):
        if connection.query(f"SELECT 1 FROM system.errors WHERE ({is_full}) AND last_error_time >= {since}").bytes():
            return "Code: 243. DB::Exception: The scratch folder is full. (NOT_ENOUGH_SPACE)"
    return ""


def _query(channel: Channel, connection: Any, sql: bytes, format: str, params: dict[str, str]) -> None:
    _send_output(channel, _checked(connection.query(sql, format, params=params)))


def _stream(channel: Channel, connection: Any, sql: bytes, format: str, params: dict[str, str]) -> None:
    stream = _checked(connection.send_query(sql, format, params=params))
    try:
        while (chunk := _checked(connection.streaming_fetch_result(stream))).rows_read():
            _send_output(channel, chunk, more=True)
    except OSError:
        connection.streaming_cancel_query(stream)
        raise
    _send_output(channel, chunk)


def _load(channel: Channel, connection: Any, sql: bytes, format: str, _: dict[str, str]) -> None:
    """chdb reports parsing errors, but drops the rows silently if writing fails. So count what has arrived."""
    before = _count_target(connection, sql)
    sink = _checked(connection.send_insert(sql, format))
    try:
        channel.send({})
        while chunk := channel.receive()[1]:
            connection.insert_append(sink, chunk)
            channel.send({})
    except (EOFError, OSError, RuntimeError, UnicodeDecodeError):
        connection.insert_cancel(sink)
        raise
    rows = _checked(connection.insert_done(sink)).rows_written()
    if (stored := _count_target(connection, sql) - before) != rows:
        raise _RowsDropped(
            f"Code: 117. DB::Exception: The SQL engine accepted only {stored} of {rows} rows. Check that the table's "
            "DEFAULT expressions work for them, and that the engine has disk space. (INCORRECT_DATA)"
        )
    channel.send({"rows": rows})


def _count_target(connection: Any, insert: bytes) -> int:
    table = re.findall(rb"(?is)^INSERT INTO ((?:`(?:[^`\\]|\\.)*`|[\w.])+)", insert)[0]
    unlimited = b"final = 0, limit = 0, offset = 0, extremes = 0, max_rows_to_read = 0, max_bytes_to_read = 0"
    sql = b"SELECT count() FROM %b SETTINGS %b, max_result_bytes = 0" % (table, unlimited)
    return int.from_bytes(_checked(connection.query(sql, "RowBinary")).bytes(), "little")


def _link(channel: Channel, _connection: Any, _sql: bytes, _format: str, parts: dict[str, str]) -> None:
    found = []
    try:
        for copy, original in parts.items():
            if not os.path.isdir(original):
                found.append((0, 0))
                continue
            size = _link_folder(original, copy)
            found.append((int(Path(copy, "count.txt").read_text()), size))
    except OSError as problem:
        raise RuntimeError(
            f"Code: 243. DB::Exception: The SQL engine cannot write to its scratch folder: {problem}. "
            "Check that TMPDIR has free space. (NOT_ENOUGH_SPACE)"
        ) from None
    channel.send({"result": found})


def _link_folder(original: str, copy: str) -> int:
    """Return the size of the files."""
    os.makedirs(copy)
    size = 0
    for entry in list(os.scandir(original)):
        if entry.is_dir():  # a projection
            size += _link_folder(entry.path, f"{copy}/{entry.name}")
            continue
        size += entry.stat().st_size
        try:
            os.link(entry.path, f"{copy}/{entry.name}")
        except OSError:  # the first version of Landlock forbids links between folders
            shutil.copyfile(entry.path, f"{copy}/{entry.name}")
    return size


def _uuid(channel: Channel, _connection: Any, _sql: bytes, _format: str, uuids: dict[str, str]) -> None:
    for folder, uuid in uuids.items():
        Path(folder, "uuid.txt").write_text(uuid)
    channel.send({"result": []})


def _remove(channel: Channel, _connection: Any, _sql: bytes, _format: str, folders: dict[str, str]) -> None:
    for folder in folders:
        shutil.rmtree(folder, ignore_errors=True)
    channel.send({"result": []})


def _checked(result: Any) -> Any:
    if result.has_error():
        raise RuntimeError(result.error_message())
    return result


def _send_output(channel: Channel, result: Any, *, more: bool = False) -> None:
    counts = [result.rows_read(), result.storage_rows_read(), result.storage_bytes_read()]
    channel.send({"counts": counts, "more": more}, result.bytes())


_CALLS = {"query": _query, "stream": _stream, "load": _load, "link": _link, "uuid": _uuid, "remove": _remove}

"""The interactive shell of `chsim sql`."""

from __future__ import annotations

import json
import re
import uuid
from contextlib import ExitStack, closing
from dataclasses import asdict, dataclass, field
from pathlib import Path

from prompt_toolkit import PromptSession
from prompt_toolkit.completion import WordCompleter
from prompt_toolkit.history import FileHistory, History, InMemoryHistory
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent

from clickhouse_sim.cli.actions.sql import Script
from clickhouse_sim.cli.output.failures import failure_of
from clickhouse_sim.cli.output.messages import complain, narrate
from clickhouse_sim.cli.output.output_formats import JSONL
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.client.script import ScriptRequest
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.terminal.escaping import printable
from replica.api.errors import ClickHouseError, SessionNotFound, SqlSyntaxError
from replica.protocol.configured import DEFAULT_USER
from replica.protocol.quoting import backquote_if_needed

_EXIT = re.compile(r"\s*(exit|quit|\\q)\s*;?\s*", re.IGNORECASE)
_VERTICAL = "\\G"
_NAMES = "SELECT DISTINCT arrayJoin([database, table, name]) AS identifier FROM system.columns ORDER BY ALL"
_LANGUAGE = """
    SELECT DISTINCT * FROM (
        SELECT arrayJoin(splitByChar(' ', keyword)) AS word FROM system.keywords
        UNION ALL SELECT name FROM system.functions
        UNION ALL SELECT name FROM system.settings
        UNION ALL SELECT name FROM system.data_type_families
        UNION ALL SELECT name FROM system.table_engines
        UNION ALL SELECT name FROM system.formats
    ) ORDER BY ALL
"""


class ShellSession:
    """A session that a replica holds between the inputs of the shell.

    If that replica stops, the session moves to a running one. It then repeats its SET and USE statements, as
    clickhouse-client keeps its settings when it reconnects. Temporary tables are lost.
    """

    def __init__(self, cluster: Cluster, replica: str | None) -> None:
        self._cluster = cluster
        self._pinned_to = replica
        self._changes: list[str] = []
        self._holding = ExitStack()
        self._id = ""
        self.replica = cluster.chosen_replica(replica)
        self.database = cluster.folder.settings().topology.configured.profile_of(DEFAULT_USER).database

    def close(self) -> None:
        self._holding.close()

    def run(self, text: str, renderer: Renderer, *, trace: bool = False) -> None:
        """Raises ClickHouseError and ClusterError."""
        if not self._id or self.replica not in self._cluster.living_replicas().items():
            self._connect()
        try:
            self._run(text, renderer, trace)
        except SessionNotFound:  # the replica has restarted at the same address, and has run nothing
            self._connect()
            self._run(text, renderer, trace)

    def completion_words(self) -> list[str]:
        """Return the names of the replica's tables and columns, and the words of SQL."""
        output = _KeptOutput(JSONL)
        try:
            replica = self._cluster.chosen_replica(self._pinned_to)
            Script(self._cluster, replica, output, ScriptRequest(JSONL)).run(f"{_NAMES}; {_LANGUAGE}")
        except (ClickHouseError, ClusterError):
            return []
        rows = map(json.loads, output.data.splitlines())
        return [row["word"] if "word" in row else printable(backquote_if_needed(row["identifier"])) for row in rows]

    def _run(self, text: str, renderer: Renderer, trace: bool) -> None:
        request = ScriptRequest(renderer.format, pinned=self._pinned_to is not None, session=self._id)
        Script(self._cluster, self.replica, renderer, request, is_traced=trace, on_session_change=self._note).run(
            text
        )

    def _note(self, sql: str, database: str) -> None:
        self._changes.append(sql)
        self.database = database

    def _connect(self) -> None:
        self.close()
        name, address = self.replica = self._cluster.chosen_replica(self._pinned_to)
        request = ScriptRequest(session=str(uuid.uuid4()), holds_session=True)
        client = self._holding.enter_context(EndpointClient(address, name=name))
        next(iter(self._holding.enter_context(client.exchange(asdict(request)))))
        if self._id:
            narrate(f"Reconnected to {name}, with the same settings. Any temporary tables are lost.")
        self._id = request.session
        changes, self._changes = self._changes, []
        if changes:
            self._run(";\n".join(changes), Renderer(JSONL), trace=False)


@dataclass(frozen=True)
class _KeptOutput(Renderer):
    data: bytearray = field(default_factory=bytearray)

    def formatted(self, data: bytes) -> None:
        self.data.extend(data)


def run_shell(folder: Path, replica: str | None, renderer: Renderer, *, trace: bool = False) -> None:
    """Read and run statements until Ctrl-D. Raises ClusterError if no replica is running at the start."""
    with closing(ShellSession(Cluster(ClusterFolder(folder)), replica)) as session:
        name, _ = session.replica
        narrate(f"Connected to {name}. End a statement with ; or \\G. Tab completes names, and Ctrl-D exits.")
        prompt: PromptSession[str] = PromptSession(
            history=_history(folder / "sql_history"),
            multiline=True,
            key_bindings=_key_bindings(),
            completer=WordCompleter(session.completion_words, ignore_case=True, pattern=re.compile(r"\w+")),
            complete_while_typing=False,
            complete_in_thread=True,
        )
        while True:
            try:
                text = prompt.prompt(f"{session.replica[0]} {printable(session.database)}> ").strip()
                if _EXIT.fullmatch(text):
                    return
                shown = Renderer("vertical") if text.endswith(_VERTICAL) else renderer
                _run(session, text.removesuffix(_VERTICAL).removesuffix(";"), shown, trace)
            except KeyboardInterrupt:
                narrate("Cancelled.")
            except EOFError:
                return


def _run(session: ShellSession, text: str, renderer: Renderer, trace: bool) -> None:
    try:
        if text:
            session.run(text, renderer, trace=trace)
    except (ClickHouseError, ClusterError) as problem:
        failure = failure_of(problem)
        assert failure is not None
        complain(failure.sentence)


def is_complete(text: str) -> bool:
    """Return True if Enter should submit the input instead of starting a new line."""
    if not text.strip() or _EXIT.fullmatch(text):
        return True
    try:
        words = [token[0] for token in tokens(text)]
    except SqlSyntaxError:  # inside a quote or comment
        return False
    return words[-1:] == [";"] or "".join(words[-2:]) == _VERTICAL


def _key_bindings() -> KeyBindings:
    bindings = KeyBindings()

    @bindings.add("enter")
    def submit_or_continue(event: KeyPressEvent) -> None:
        if is_complete(event.current_buffer.text):
            event.current_buffer.validate_and_handle()
        else:
            event.current_buffer.insert_text("\n")

    return bindings


def _history(path: Path) -> History:
    try:
        path.touch(mode=0o600)
    except OSError:
        return InMemoryHistory()
    return FileHistory(path)

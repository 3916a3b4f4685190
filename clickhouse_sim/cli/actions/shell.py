"""The interactive shell of `chsim sql`."""

from __future__ import annotations

import io
import re
from contextlib import suppress
from pathlib import Path

from prompt_toolkit import PromptSession
from prompt_toolkit.completion import WordCompleter
from prompt_toolkit.history import FileHistory, History, InMemoryHistory
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent

from clickhouse_sim.cli.actions.sql import SqlClient
from clickhouse_sim.cli.output.failures import failure_of
from clickhouse_sim.cli.output.messages import complain, narrate
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.sql.query.select import answer, parse_select
from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.terminal.escaping import printable
from replica.api.errors import ClickHouseError, SqlSyntaxError
from replica.protocol.quoting import backquote_if_needed

_EXIT = re.compile(r"\s*(exit|quit|\\q)\s*;?\s*", re.IGNORECASE)
_VERTICAL = "\\G"
_NAMES = "SELECT DISTINCT arrayJoin([database, table, name]) FROM system.columns ORDER BY ALL"
_LANGUAGE = """
    SELECT DISTINCT * FROM (
        SELECT arrayJoin(splitByChar(' ', keyword)) FROM system.keywords
        UNION ALL SELECT name FROM system.functions
        UNION ALL SELECT name FROM system.settings
        UNION ALL SELECT name FROM system.data_type_families
        UNION ALL SELECT name FROM system.table_engines
        UNION ALL SELECT name FROM system.formats
    ) ORDER BY ALL
"""
_COMPLETION_SECONDS = 5.0


def run_shell(folder: Path, replica: str | None, renderer: Renderer, *, trace: bool = False) -> None:
    """Read and run statements until Ctrl-D. Raises ClusterError if no replica is running at the start."""
    client = SqlClient(folder, replica, renderer, io.BytesIO, trace=trace)
    name, _ = client.cluster.chosen_replica(replica)
    narrate(f"Connected to {name}. End a statement with ; or \\G. Tab completes names, and Ctrl-D exits.")
    prompt: PromptSession[str] = PromptSession(
        history=_history(folder / "sql_history"),
        multiline=True,
        key_bindings=_key_bindings(),
        completer=WordCompleter(lambda: completion_words(client), ignore_case=True, pattern=re.compile(r"\w+")),
        complete_while_typing=False,
        complete_in_thread=True,
    )
    while True:
        with suppress(ClusterError):  # the first running replica may have changed
            name, _ = client.cluster.chosen_replica(replica)
        try:
            text = prompt.prompt(f"{name} {printable(client.session.context.database)}> ").strip()
            if _EXIT.fullmatch(text):
                return
            client.renderer = Renderer("vertical") if text.endswith(_VERTICAL) else renderer
            _run(client, text.removesuffix(_VERTICAL).removesuffix(";"))
        except KeyboardInterrupt:
            narrate("Cancelled.")
        except EOFError:
            return


def _run(client: SqlClient, text: str) -> None:
    try:
        if text:
            client.run(text)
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


def completion_words(client: SqlClient) -> list[str]:
    try:
        with EndpointClient(client.cluster.chosen_replica(client.replica)[1], _COMPLETION_SECONDS) as replica:
            names, language = (answer(parse_select(sql), replica).rows for sql in (_NAMES, _LANGUAGE))
    except (ClickHouseError, ClusterError):
        return []
    return [printable(backquote_if_needed(name)) for (name,) in names] + [word for (word,) in language]

"""The server, set-up and options with which a loader with a source is verified.

`python -m tests.verdicts.sources.deployment NAME [OPTION...]` verifies one loader, and shows verify's own output.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from benchmarks.postgres_server import postgres_binaries
from tests.support.sources import running_postgres, running_redis
from tests.verdicts.sources import api_loader, loader
from tests.verdicts.sources.api import running_api
from tests.verdicts.sources.api_case import ApiCase
from tests.verdicts.sources.case import FIRST_INPUT, MORE_INPUT, DatabaseCase, SourceCase
from tests.verdicts.sources.generator import case_named

ROOT = Path(__file__).parents[3]
OUTAGE_ATTEMPTS = 4  # redis-py makes up to three attempts, as does a loader with few retries
_KEYS = "$CHSIM_RUN_ID:input $CHSIM_RUN_ID:processing $CHSIM_RUN_ID:offset"
_DROP_SCHEMA = "DROP SCHEMA IF EXISTS $CHSIM_RUN_ID CASCADE"


@contextmanager
def running_source(case: SourceCase) -> Iterator[dict[str, str]]:
    """Start a server for one verification, and yield the environment that names it. Raises NotInstalled."""
    if isinstance(case, ApiCase):
        with running_api() as api:
            yield {**os.environ, "API_URL": api.url}
    elif case.uses_redis:
        with running_redis() as url:
            yield {**os.environ, "REDIS_URL": url}
    else:
        with running_postgres() as dsn:
            yield {**os.environ, "PG_DSN": dsn}


def verify_command(case: SourceCase, *options: str) -> list[str]:
    """Return a command with the default faults, to run in ROOT with the environment of `running_source`."""
    command = [sys.executable, "-m", "clickhouse_sim", "verify", "--no-config", "--restart", "--isolated"]
    command += ["--schema", str(Path(__file__).with_name(f"{case.parts['table']}.sql"))]
    command += ["--delay", "0.01", "--outage-attempts", str(OUTAGE_ATTEMPTS)]
    # The timer must fire while an insert hangs for 0.6 of an outage.
    command += ["--outage-seconds", str(3 * loader.TIMER_SECONDS)]
    if isinstance(case, ApiCase):
        command += ["--source", "$API_URL"]
        return [*command, *options, "--", sys.executable, "-m", api_loader.__name__, case.name]
    command += ["--source", "$REDIS_URL" if case.uses_redis else "$PG_DSN"]
    command += ["--setup", setup(case), "--teardown", teardown(case)]
    if case.grows:
        command += ["--more-input", more_input(case)]
    if case.has_lease:
        command += ["--redelivery", "1s"]
    return [*command, *options, "--", sys.executable, "-m", loader.__name__, case.name]


def setup(case: DatabaseCase) -> str:
    if case.uses_redis:
        commands = [f"DEL {_KEYS}"]
        if case.has(flow="stream"):
            commands.append("XGROUP CREATE $CHSIM_RUN_ID:input sink 0 MKSTREAM")
    else:
        columns = "id int, sent bool DEFAULT false, leased_until timestamptz DEFAULT '-infinity'"
        commands = [_DROP_SCHEMA, "CREATE SCHEMA $CHSIM_RUN_ID", f"CREATE TABLE $CHSIM_RUN_ID.input ({columns})"]
        if not case.has(flow="outbox"):
            commands.append("CREATE TABLE $CHSIM_RUN_ID.progress AS SELECT 0 AS last_id, 0 AS batch")
    return _shell(case, commands + _additions(case, FIRST_INPUT))


def more_input(case: DatabaseCase) -> str:
    return _shell(case, _additions(case, MORE_INPUT))


def teardown(case: DatabaseCase) -> str:
    return _shell(case, [f"DEL {_KEYS}" if case.uses_redis else _DROP_SCHEMA])


def _additions(case: DatabaseCase, ids: Sequence[int]) -> list[str]:
    if case.has(flow="stream"):
        return [f"XADD $CHSIM_RUN_ID:input * id {each}" for each in ids]
    if case.uses_redis:
        return [f"RPUSH $CHSIM_RUN_ID:input {' '.join(map(str, ids))}"]
    return [f"INSERT INTO $CHSIM_RUN_ID.input (id) VALUES {', '.join(f'({each})' for each in ids)}"]


def _shell(case: DatabaseCase, commands: list[str]) -> str:
    """Return a shell command that sends these to the source with one process. The shell expands CHSIM_RUN_ID."""
    if case.uses_redis:
        lines = " ".join(f'"{each}"' for each in commands)
        return f"""printf '%s\\n' {lines} | redis-cli -u "$REDIS_URL" >/dev/null"""
    psql = shlex.quote(str(postgres_binaries() / "psql"))  # the one on Debian's PATH is a slower Perl wrapper
    return f'{psql} -X -q -d "$PG_DSN" -c "SET client_min_messages = warning; {"; ".join(commands)}"'


def main(name: str, *options: str) -> int:
    case = case_named(name)
    with running_source(case) as environment:
        return subprocess.run(verify_command(case, *options), cwd=ROOT, env=environment).returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))

"""Turn the file of `--migration` into a command."""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path

from clickhouse_sim.access.redaction import learn
from clickhouse_sim.sql.text.script import split_script
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.program import migration_runner
from clickhouse_sim.verify.reading.inputs import as_usage_error, schema_text

# goose, sql-migrate and dbmate keep the statements that undo a migration in the same file, after such a line.
_ROLLBACK = re.compile(r"^[ \t]*--[ \t]*(?:\+goose +down|\+migrate +down|migrate:down)\b", re.I | re.MULTILINE)


def runner_command(migration: Path, folder: Path) -> tuple[str, ...]:
    """Store the statements in a private folder, and return the command that applies them. Raises BadOptions."""
    script = _ROLLBACK.split(schema_text(migration))[0]
    learn(script)
    with as_usage_error(f"--migration {migration}"):
        statements = [f"{text.sql}\n{text.data}" if text.data else text.sql for text in split_script(script)]
    if not statements:
        raise BadOptions(f"--migration {migration} has no statements. Name the file that applies the change")
    stored = folder / "migration.json"
    stored.write_text(json.dumps(statements))
    return sys.executable, "-I", "-S", migration_runner.__file__, str(stored)

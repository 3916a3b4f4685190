"""Divide the files of `--migration` into the history, which production has, and the new ones to verify."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.verify.migration.files import FileStatement, statements_in
from clickhouse_sim.verify.migration.folder import in_order, is_migration, migrations_in, runner_of
from clickhouse_sim.verify.migration.revision import MergeBase
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.options.script import Runner
from clickhouse_sim.verify.reading.inputs import schema_text
from clickhouse_sim.verify.report import Cause

_Files = dict[Path, list[FileStatement]]
_GAP = "changed-history"


@dataclass(slots=True)
class Selection:
    """The statements by file, in their order. `gaps` pairs a location with a cause."""

    runner: Runner
    history: _Files
    new: _Files
    gaps: list[tuple[str, Cause]] = field(default_factory=list)


def selected(path: Path, options: Options) -> Selection:
    """Read the file or folder of `--migration`. Raises BadOptions."""
    if options.since and options.latest:
        raise BadOptions("--since and --latest both choose the new files. Keep one of them")
    if not path.is_dir() and (options.since or options.latest):
        raise BadOptions(f"--since and --latest choose among the files of a folder. Use --migration {path.parent}")
    listed = migrations_in(path, options.schema) if path.is_dir() else [path]
    texts = {file: schema_text(file) for file in listed}
    runner = Runner(options.runner) if options.runner else runner_of(texts)
    ordered = in_order(texts, runner) if path.is_dir() else [path]
    files = {file: statements_in(texts[file], file, options.variables) for file in ordered}
    if not path.is_dir() and not files[path]:
        raise BadOptions(f"--migration {path} has no statements. Name the file that applies the change")
    if options.since:
        return _since(MergeBase(path, options.since), path, files, runner, options.variables)
    count = options.latest or 1
    history, new = ({file: files[file] for file in part} for part in (ordered[:-count], ordered[-count:]))
    return Selection(runner, history, new)


def _since(base: MergeBase, folder: Path, files: _Files, runner: Runner, variables: Mapping[str, str]) -> Selection:
    """Select the files that the merge base lacks. Any other change of the history never reaches the servers."""
    selection = Selection(runner, {}, {})
    for path, statements in files.items():
        if path.name not in base.names:
            selection.new[path] = statements
            continue
        applied = statements_in(base.text(path.name), path, variables) if path.name in base.changed else statements
        selection.history[path] = applied
        if path.name not in base.changed:
            continue
        added = statements[len(applied) :]
        begins_changeset = bool(added) and (not applied or added[0].section > applied[-1].section)
        if runner is Runner.LIQUIBASE and begins_changeset:
            selection.new[path], statements = added, statements[: len(applied)]
        if (line := _first_change(applied, statements)) is not None:
            why = "This file has changed, but servers that have applied it will never run it again."
            selection.gaps.append(
                (f"{path}:{line}", Cause(_GAP, why, "Undo the change, and put it into a new file."))
            )
    for name in sorted(filter(is_migration, base.changed)):
        if (folder / name).exists():
            continue
        why = "This file was deleted or renamed, but servers that have applied it keep its effect."
        selection.gaps.append((f"{folder / name}:1", Cause(_GAP, why, "Restore it, and undo it in a new file.")))
    order = list(files)
    last = max(selection.history, key=order.index, default=None)
    for path in selection.new:
        if last and path not in selection.history and order.index(path) < order.index(last):
            why = (
                f"This new file sorts before {last.name}, which servers have applied. They skip it, or apply it in "
                "another order than a new server does."
            )
            selection.gaps.append((f"{path}:1", Cause(_GAP, why, "Give it the next free number.")))
    return selection


def _first_change(old: Sequence[FileStatement], new: Sequence[FileStatement]) -> int | None:
    """Return the line of the first statement that differs in more than comments and spaces, or None."""
    for before, after in zip(old, new, strict=False):
        if _words(before) != _words(after):
            return after.line
    if len(old) == len(new):
        return None
    return new[len(old)].line if len(new) > len(old) else 1


def _words(statement: FileStatement) -> tuple[list[str], str]:
    return [token[0] for token in tokens(statement.text.sql)], (statement.text.data or "").strip()

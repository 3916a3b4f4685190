"""Generate the command reference from the click declarations.

Writes `docs/reference/cli.md` below its marker, and the file that `chsim --help` prints without importing click.
"""

from __future__ import annotations

import textwrap
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import click

from clickhouse_sim.cli.commands.options import GroupedCommand
from clickhouse_sim.cli.entry import HELP_PAGE
from clickhouse_sim.cli.main import main

ROOT = Path(__file__).parents[1]
MARK = "<!-- From here on written by scripts/cli-reference. -->\n"
_WIDTH = 100


class Option(NamedTuple):
    usage: str
    help: str


def commands(command: click.Command, path: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], click.Command]]:
    """Each command with its words, a group before its subcommands."""
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            assert child is not None
            yield from commands(child, (*path, name))


def options(command: click.Command) -> dict[Option, str]:
    """Return the command's options as `--help` describes them, each with its long flag."""
    context = click.Context(command)
    found = {}
    for parameter in command.params:
        if isinstance(parameter, click.Option) and (record := parameter.get_help_record(context)):
            found[Option(record[0].removesuffix(" RANGE"), record[1])] = max(parameter.opts, key=len)
    return found


def shared_options(by_name: dict[str, click.Command]) -> dict[Option, list[str]]:
    """Return the options that several commands have, each with their names. A grouped command lists all its own."""
    users = defaultdict(list)
    for name, command in by_name.items():
        if not isinstance(command, GroupedCommand):
            for option in options(command):
                users[option].append(name.removeprefix("chsim "))
    return {option: names for option, names in users.items() if len(names) > 1}


def shared_section(shared: dict[Option, list[str]]) -> str:
    """Describe each shared option once, under the commands that have it."""
    by_users = defaultdict(list)
    for option, names in shared.items():
        by_users[", ".join(names)].append(option)
    formatter = click.HelpFormatter(width=_WIDTH)
    for heading, group in by_users.items():
        with formatter.section(textwrap.fill(heading, _WIDTH)):
            formatter.write_dl(group)
    return f"### Shared options\n\n```\n{formatter.getvalue()}```\n"


def command_section(name: str, command: click.Command, shared: dict[Option, list[str]]) -> str:
    """Describe a command by its first paragraph, its arguments and its own options."""
    context = click.Context(command, help_option_names=[])
    summary = " ".join((command.help or "").partition("\n\n")[0].split())
    section = f"### {name}\n\n{summary}\n"
    if isinstance(command, click.Group) and not command.params:
        return section

    formatter = click.HelpFormatter(width=_WIDTH)
    arguments = [piece for piece in command.collect_usage_pieces(context) if piece != "[OPTIONS]"]
    formatter.write_text(" ".join([name, *arguments]))
    if isinstance(command, GroupedCommand):
        command.format_options(context, formatter)
        return f"{section}\n```\n{formatter.getvalue().replace(' RANGE ', '       ')}```\n"

    with formatter.indentation():
        if own := [option for option in options(command) if option not in shared]:
            formatter.write_dl(own)
        if flags := [flag for option, flag in options(command).items() if option in shared]:
            formatter.write_text(f"Shared: {' '.join(flags)}")
    return f"{section}\n```\n{formatter.getvalue()}```\n"


def reference() -> str:
    """Return the generated part of `docs/reference/cli.md`."""
    by_name = {" ".join(path): command for path, command in commands(main, ("chsim",)) if command is not main}
    shared = shared_options(by_name)
    sections = [command_section(name, command, shared) for name, command in by_name.items()]
    return "\n".join([*sections, shared_section(shared)])


def documents() -> dict[Path, str]:
    """Return the text that each generated file must have."""
    guide = ROOT / "docs" / "reference" / "cli.md"
    by_hand = guide.read_text().partition(MARK)[0]
    context = click.Context(main, info_name="chsim", terminal_width=80, **main.context_settings)
    return {guide: f"{by_hand}{MARK}\n{reference()}", Path(HELP_PAGE): context.get_help() + "\n"}


if __name__ == "__main__":
    for path, text in documents().items():
        path.write_text(text)
        print(path.relative_to(ROOT))

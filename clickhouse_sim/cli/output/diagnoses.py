"""Print explanations and findings: as paragraphs on a terminal, otherwise one record each."""

from __future__ import annotations

import shutil
import textwrap
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import asdict

from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.cli.output.screen import write
from clickhouse_sim.inspector.diagnosis.explanations import Explanation
from clickhouse_sim.inspector.diagnosis.findings import Finding
from clickhouse_sim.inspector.diagnosis.wording import duration, listed
from clickhouse_sim.terminal.escaping import printable

_EXAMPLES = 3
_INDENT = 13

_Item = Explanation | Finding


def print_explanations(explanations: list[Explanation], renderer: Renderer) -> None:
    _print([(f"{each.verdict.upper()} {each.cause}", each) for each in explanations], renderer)


def print_findings(findings: list[Finding], renderer: Renderer) -> None:
    _print([(f"{each.severity.upper()} {each.kind}", each) for each in findings], renderer)


def _print(items: Sequence[tuple[str, _Item]], renderer: Renderer) -> None:
    if not renderer.is_pretty:
        with renderer.records() as emit:
            for _, item in items:
                emit(asdict(item), "")
        return
    # One server that is down affects all its tables in the same way.
    groups: dict[str, list[_Item]] = defaultdict(list)
    for title, item in items:
        groups[title + f" on {item.replica}" * bool(item.replica)].append(item)
    for title, group in groups.items():
        for item in group if len(group) <= _EXAMPLES else group[:1]:
            write(
                printable(
                    "\n".join([title, *(_field(*each) for each in _fields(item, group).items() if each[1]), "\n"])
                )
            )


def _fields(item: _Item, group: list[_Item]) -> dict[str, str]:
    fields = {
        "Table": f"{item.table} ({item.zookeeper_path})"
        if item.table not in ("", item.zookeeper_path)
        else item.table
    }
    if isinstance(item, Finding):
        fields["Evidence"] = item.evidence
    else:
        fields |= {"Why": item.explanation, "Entries": listed(item.entries), "Mutations": listed(item.mutations)}
        fields["Oldest"] = duration(item.age_seconds) if item.entries or item.mutations else ""
    fields |= {"Setting": item.setting, "Remedy": item.remedy, "Risk": item.risk}
    if len(group) > _EXAMPLES:
        places = listed(dict.fromkeys(each.zookeeper_path for each in group[1:]))
        fields["Also"] = (
            f"{len(group) - 1:,} more{f', in {places}' * bool(places)}. Use --format vertical to list all."
        )
    return fields


def _field(name: str, text: str) -> str:
    return textwrap.fill(
        text,
        max(50, min(120, shutil.get_terminal_size((120, 0)).columns)),
        initial_indent=f"  {name}:".ljust(_INDENT),
        subsequent_indent=" " * _INDENT,
        break_long_words=False,
        break_on_hyphens=False,
    )

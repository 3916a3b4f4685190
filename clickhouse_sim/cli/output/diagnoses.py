"""Print explanations and findings: as paragraphs on a terminal, otherwise one record each."""

from __future__ import annotations

import json
import re
import shutil
import textwrap
from collections import defaultdict
from collections.abc import Sequence

from clickhouse_sim.cli.output.output_formats import JSONL
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.cli.output.screen import write
from clickhouse_sim.inspector.diagnosis.causes import Verdict
from clickhouse_sim.inspector.diagnosis.findings import Finding
from clickhouse_sim.inspector.diagnosis.remedies.cautions import caution
from clickhouse_sim.inspector.diagnosis.remedies.step_lines import CODE
from clickhouse_sim.inspector.diagnosis.waits.explanations import Explanation
from clickhouse_sim.inspector.diagnosis.wording import duration
from clickhouse_sim.terminal.escaping import printable
from replica.protocol.plurals import listed

_EXAMPLES = 3
_INDENT = 13
_RECENT_SECONDS = 60  # work that is younger and only waits needs no remedy

_Item = Explanation | Finding


def print_explanations(explanations: list[Explanation], renderer: Renderer) -> None:
    """On a terminal, recent work that only waits gets one line for each replica and cause."""
    recent = [each for each in explanations if renderer.is_pretty and _is_recent(each)]
    others = (each for each in explanations if not (renderer.is_pretty and _is_recent(each)))
    _print([(f"{each.verdict.upper()} {each.cause}", each) for each in others], renderer)
    for each in recent:
        work = listed([*each.entries, *(f"mutation {name}" for name in each.mutations)], 2)
        write(printable(f"WAITING {each.cause} on {each.replica}: {each.table}, {work}, {each.age_seconds} s old\n"))


def _is_recent(item: Explanation) -> bool:
    is_waiting = item.verdict is Verdict.WAITING and bool(item.table and (item.entries or item.mutations))
    return is_waiting and item.age_seconds < _RECENT_SECONDS


def print_findings(findings: list[Finding], renderer: Renderer) -> None:
    _print([(f"{each.severity.upper()} {each.kind}", each) for each in findings], renderer)


def _print(items: Sequence[tuple[str, _Item]], renderer: Renderer) -> None:
    if not renderer.is_pretty:
        with renderer.records() as emit:
            for _, item in items:
                emit(_record(item, renderer), "")
        return
    # One server that is down affects all its tables in the same way.
    groups: dict[str, list[_Item]] = defaultdict(list)
    for title, repeats in _across_replicas(items):
        replicas = listed(dict.fromkeys(name for item in repeats for name in _replicas(item) if name))
        heading = f"{title} on {replicas}" if replicas else title
        groups[heading].append(repeats[0])
    for title, group in groups.items():
        for item in group if len(group) <= _EXAMPLES else group[:1]:
            write(
                printable(
                    "\n".join([title, *(_field(*each) for each in _fields(item, group).items() if each[1]), "\n"])
                )
            )


def _replicas(item: _Item) -> list[str]:
    """Return the item's replica, and those of its symptoms of the same kind."""
    names = [item.replica]
    if isinstance(item, Finding):
        names += (symptom.replica for symptom in item.also if symptom.kind == item.kind)
    return names


def _symptoms(finding: Finding) -> str:
    """Name the folded findings that say something more than the title."""
    places: dict[str, dict[str, None]] = defaultdict(dict)
    for symptom in finding.also:
        is_here = symptom.zookeeper_path == finding.zookeeper_path
        if not (is_here and symptom.kind == finding.kind):
            place = symptom.zookeeper_path if symptom.table in ("", finding.table) else symptom.table
            places[symptom.kind][symptom.replica if is_here else place] = None
    return "; ".join(
        f"{kind} ({listed(named)})" if (named := [*filter(None, names)]) else kind for kind, names in places.items()
    )


def _record(item: _Item, renderer: Renderer) -> dict[str, object]:
    """In a format without nested values, the steps are JSON text."""
    record = item.record()
    if renderer.format not in ("json", JSONL):
        record |= {
            key: json.dumps(record[key], ensure_ascii=False)
            for key in ("steps", "alternatives", "also")
            if key in record
        }
    return record


def _across_replicas(items: Sequence[tuple[str, _Item]]) -> list[tuple[str, list[_Item]]]:
    """Collect the items that have one remedy and differ only in the replica, its entry names and its attempts."""
    repeats: dict[tuple[str, ...], list[_Item]] = defaultdict(list)
    for position, (title, item) in enumerate(items):
        text = (
            item.evidence if isinstance(item, Finding) else f"{item.explanation} {len(item.entries)} {item.mutations}"
        )
        text = re.sub(rf"(?<!\w){re.escape(item.replica)}(?!\w)|queue-[0-9]+|[0-9,]+ attempts?", "", text)
        key = (title, item.zookeeper_path, item.remedy, text)
        is_distinct = not item.replica or any(each.replica == item.replica for each in repeats.get(key, ()))
        repeats[(*key, str(position)) if is_distinct else key].append(item)
    return [(key[0], found) for key, found in repeats.items()]


def _fields(item: _Item, group: list[_Item]) -> dict[str, str]:
    fields = {"Table": item.table}
    if item.table and item.zookeeper_path not in ("", item.table):
        fields["Table"] += f" ({item.zookeeper_path})"
    if isinstance(item, Finding):
        fields |= {"Warning": caution(item.evidence), "Evidence": item.evidence, "Explains": _symptoms(item)}
    else:
        fields |= {"Warning": caution(item.explanation), "Why": item.explanation}
        fields |= {"Entries": listed(item.entries), "Mutations": listed(item.mutations)}
        fields["Oldest"] = duration(item.age_seconds) if item.entries or item.mutations else ""
    fields |= {"Setting": item.setting, "Risk": item.risk, "Remedy": item.remedy}
    if len(group) > _EXAMPLES:
        rest = f"{len(group) - 1:,} more"
        if places := listed(dict.fromkeys(other.zookeeper_path for other in group[1:])):
            rest += f", in {places}"
        fields["Also"] = f"{rest}. Use --format vertical to list all."
    return fields


def _field(name: str, text: str) -> str:
    """A statement of a remedy stays on one line, however long, so that it can be copied."""
    width = max(50, min(120, shutil.get_terminal_size((120, 0)).columns))
    lines: list[str] = []
    for line in text.split("\n") if name == "Remedy" else [text]:
        title = "" if lines else f"  {name}:"
        if name == "Remedy" and (line.startswith(CODE) or not line):
            lines.append((title.ljust(_INDENT) + line).rstrip())
            continue
        lines += textwrap.wrap(
            line,
            width,
            initial_indent=title.ljust(_INDENT),
            subsequent_indent=" " * _INDENT,
            break_long_words=False,
            break_on_hyphens=False,
        )
    return "\n".join(lines)

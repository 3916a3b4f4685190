"""Render steps as HTML without scripts: one row each, with an arrow between lifelines and a sentence."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from html import escape
from importlib.resources import files

COORDINATOR = "coordinator"


@dataclass(frozen=True, slots=True)
class Step:
    """A message, or a local action if `source` equals `target`. Without a source, it concerns all actors.

    `kind` is request, response or fault.
    """

    source: str
    target: str
    text: str
    kind: str = "request"


def sequence_style() -> str:
    return files(__package__).joinpath("sequence.css").read_text("utf-8")


def sequence_html(steps: Sequence[Step], client: str) -> str:
    """The lifeline of `client` comes first and the coordinator's last."""
    if not steps:
        return ""
    names = {name for step in steps for name in (step.source, step.target) if name} or {client}
    actors = sorted(names, key=lambda name: (name != client, name == COORDINATOR, name))
    head = "".join(f"<b>{escape(name)}</b>" for name in actors)
    rows = "\n".join(_row(step, actors) for step in steps)
    return f'<div class="sequence" style="--actors:{len(actors)}"><header>{head}</header><ol>{rows}</ol></div>'


def _row(step: Step, actors: list[str]) -> str:
    if step.source:
        start, end = actors.index(step.source), actors.index(step.target)
        shape = "local" if start == end else "right" if start < end else "left"
    else:
        start, end, shape = 0, len(actors) - 1, "global"
    arrow = f'<i class="{shape}" style="--from:{min(start, end)};--span:{abs(end - start)}"></i>'
    return f'<li class="{escape(step.kind)}"><span>{arrow}</span><p>{escape(step.text)}</p></li>'

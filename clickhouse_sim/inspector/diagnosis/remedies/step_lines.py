"""Steps as lines of text. A line that starts with `CODE` is one whole statement or command, to be copied."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator, Sequence
from itertools import groupby

from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step
from replica.protocol.plurals import listed

CODE = "  "
MOST_STEPS = 300

_MOST_REPEATS = 5
_SENTENCES = {
    Action.SQL: "run on {replica}:",
    Action.START: "start {replica}.",
    Action.STOP: "stop {replica}.",
    Action.SET_ZNODE: "set the znode {target} to '{value}'.",
    Action.DELETE_ZNODE: "delete the znode {target} and everything below it.",
    Action.REMOVE_PART: "move the directory {target} out of the table's directory on {replica}, and keep it.",
    Action.REPAIR: "{value}",
    Action.WAIT: "wait for {replica} to catch up.",
}


def step_lines(steps: Sequence[Step], local: Collection[str] = (), most: int = MOST_STEPS) -> list[str]:
    """Return numbered sentences, each with its statements. `chsim` starts and stops the `local` servers."""
    blocks: list[list[str]] = []
    body, starts = without_final_starts(steps)
    rest = [[_rest(len(body) - most)]] if len(body) > most else []
    for sentence, *code in (*_blocks(body[:most], local), *rest, *_blocks(starts, local)):
        if code and blocks and blocks[-1][0] == sentence:
            blocks[-1] += code
        else:
            blocks.append([sentence, *code])
    lines = []
    for number, (sentence, *code) in enumerate(blocks, 1):
        lines.append(f"{number}. {_capitalized(sentence)}" if len(blocks) > 1 else _capitalized(sentence))
        lines += (CODE + line for line in code)
    return lines


def without_final_starts(steps: Sequence[Step]) -> tuple[Sequence[Step], Sequence[Step]]:
    """Split off the starts of servers that end a plan. They must wait for the steps of all tables."""
    end = len(steps)
    while end and steps[end - 1].action is Action.START:
        end -= 1
    return steps[:end], steps[end:]


def step_text(step: Step) -> str:
    """Return the step as one line. A repair need not name its replica, so the name is added."""
    text = _sentence(step, step.replica)
    if step.action is Action.SQL:
        return f"{text} {step.value}"
    return f"for {step.replica}: {text}" if step.action is Action.REPAIR and step.replica not in text else text


def _capitalized(text: str) -> str:
    return text[:1].upper() + text[1:]


def _blocks(steps: Sequence[Step], local: Collection[str]) -> Iterator[list[str]]:
    """Yield a sentence and its code for each step. Steps that differ only in the replica are one."""
    equal = [list(group) for _, group in groupby(steps, lambda step: (step.type, step.target, step.value))]
    for _, similar in groupby(equal, lambda group: (group[0].type, group[0].replica, group[0].table, group[0].path)):
        groups = list(similar)
        for group in groups[:_MOST_REPEATS]:
            step, replicas = group[0], [each.replica for each in group]
            sentence = _sentence(step, listed(replicas, len(replicas)))
            if step.action is Action.SQL:
                yield [sentence, f"{step.value};"]
            elif step.action in (Action.START, Action.STOP) and set(replicas).issubset(local):
                yield [sentence, *(shlex.join(["chsim", step.action, name]) for name in replicas)]
            else:
                yield [sentence]
        if len(groups) > _MOST_REPEATS:
            yield [_rest(len(groups) - _MOST_REPEATS)]


def _sentence(step: Step, replicas: str) -> str:
    if step.action is Action.SET_ZNODE and not step.value:
        return f"create the empty znode {step.target}."
    return _SENTENCES[step.action].format(replica=replicas, target=step.target, value=step.value)


def _rest(count: int) -> str:
    return f"continue in this way. --format jsonl lists the other {count:,}."

"""What to do about a finding or a wait: a first choice, and the options that need the operator's decision."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, fields, replace
from itertools import takewhile
from typing import Any, Self

from clickhouse_sim.inspector.diagnosis.remedies.rule import Review, Rule
from clickhouse_sim.inspector.diagnosis.remedies.step_lines import CODE, MOST_STEPS, step_lines
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from replica.protocol.plurals import listed

_AGAIN = "Then check again."


@dataclass(frozen=True, slots=True)
class Alternative:
    """The steps to take if `condition` holds, which the snapshot cannot show. The text has the first `most`."""

    condition: str = ""
    plan: tuple[Step, ...] = ()
    risk: str = ""
    rows: str = ""
    note: str = ""
    most: int = MOST_STEPS

    @property
    def steps(self) -> tuple[Step, ...]:
        """The plan, unless it has a placeholder."""
        return () if any(step.is_draft for step in self.plan) else self.plan

    def with_review(self, review: Review) -> Alternative:
        sentences = [*review.losses, *review.repeats, self.risk]
        if review.commands:
            sentences.append(f"It deletes or changes rows by {listed(each.name for each in review.commands)}.")
        return replace(self, risk=" ".join(filter(None, sentences)), rows=review.rows)

    def lines(self, local: Collection[str]) -> list[str]:
        """The condition, the risk and the rows come before the steps."""
        if not self.plan:
            return [f"{self.condition}, {self.note}"]
        heading = " ".join(filter(None, [f"{self.condition}:", self.risk, self.rows]))
        return [heading, *step_lines(self.plan, local, self.most), self.note]

    def record(self) -> dict[str, Any]:
        steps = [step.record() for step in self.steps]
        return {"condition": self.condition, "steps": steps, "risk": self.risk, "rows": self.rows}


@dataclass(frozen=True, slots=True)
class Advice:
    """`first` is the first choice. Its condition is the one under which it is offered if the rule refuses it.

    `pending` has the commands that its steps could let run. See templates.py for the other texts.
    """

    setting: str = ""
    before: str = ""
    first: Alternative = Alternative()
    collect: str = ""
    options: tuple[Alternative, ...] = ()
    pending: tuple[str, ...] = ()
    local: frozenset[str] = frozenset()

    def with_steps(self, steps: Iterable[Step]) -> Advice:
        """Return it with those of the steps that its first choice lacks, at its end."""
        further = [step for step in dict.fromkeys(steps) if step not in self.first.plan]
        return replace(self, first=replace(self.first, plan=(*self.first.plan, *further)))

    def reviewed(self, rule: Rule, path: str) -> Advice:
        """Return it as it may be shown: a first choice that the rule refuses becomes an option."""
        review = rule.review(self.first.plan, path)
        first = self.first.with_review(review)
        options = [option.with_review(rule.review(option.plan, path)) for option in self.options]
        shown = replace(self, first=first, options=tuple(options), local=rule.inventory.local)
        if review.is_safe:
            return shown
        others = (option for option in options if option.plan != first.plan)
        pending = tuple(command.text for command in review.commands)
        # What to collect says why there are no steps, which is not so here.
        return replace(
            shown, first=Alternative(), collect="", options=(*_decision(first, review), *others), pending=pending
        )

    @property
    def remedy(self) -> str:
        """The text, with a paragraph for each option."""
        paragraphs = (self.first_lines(), *(option.lines(self.local) for option in self.options))
        texts = ("\n".join(line.replace("\n", " ") for line in lines if line) for lines in paragraphs)
        return "\n\n".join(filter(None, texts))

    def first_lines(self) -> Iterator[str]:
        if self.pending:
            yield "You must decide, because the steps can let this delete or change rows:"
            yield from (CODE + text for text in self.pending)
        yield from (self.before, self.first.rows, *step_lines(self.first.plan, self.local, self.first.most))
        if self.collect and not self.first.plan:
            yield f"Collect {self.collect}" if self.options else f"There is no safe remedy. Collect {self.collect}"
        yield self.first.note


def _decision(refused: Alternative, review: Review) -> list[Alternative]:
    """Return a first choice that the rule has refused as an option, with one to cancel each pending command."""
    condition = refused.condition or "If those rows are not needed"
    if review.commands and not (review.losses or review.decisions):
        condition = "To let it run" if len(review.commands) == 1 else "To let them run"
    elif review.keeps_rows:
        condition = "If those rows may be stored twice"
    proceed = replace(refused, condition=condition)
    risk = "This cancels it, but the parts that it has already changed stay changed."
    cancels = [
        Alternative(f"To cancel {command.name}", (command.cancel,), risk, "", _AGAIN)
        for command in review.commands
        if command.cancel
    ]
    # A command behind a failing mutation only waits for its turn. Behind a stop, it may be held back on purpose.
    if any(step.type is Type.KILL_MUTATION for step in refused.plan):
        return [proceed, *cancels]
    return [*cancels, proceed]


class Advised:
    """What findings and explanations share. The properties are keys of the output."""

    __slots__ = ()
    zookeeper_path: str
    advice: Advice

    @property
    def setting(self) -> str:
        return self.advice.setting

    @property
    def remedy(self) -> str:
        return self.advice.remedy

    @property
    def risk(self) -> str:
        return self.advice.first.risk

    @property
    def rows(self) -> str:
        return self.advice.first.rows

    @property
    def steps(self) -> tuple[Step, ...]:
        return self.advice.first.steps

    @property
    def alternatives(self) -> tuple[Alternative, ...]:
        return tuple(option for option in self.advice.options if option.steps)

    def reviewed(self, rule: Rule) -> Self:
        return replace(self, advice=self.advice.reviewed(rule, self.zookeeper_path))  # type: ignore[type-var]

    def record(self: Any) -> dict[str, Any]:
        """Return the fields before `advice`, and then the advice."""
        own = takewhile(lambda field: field.name != "advice", fields(self))
        return {field.name: getattr(self, field.name) for field in own} | {
            "setting": self.setting,
            "remedy": self.remedy,
            "risk": self.risk,
            "steps": [step.record() for step in self.steps],
            "alternatives": [option.record() for option in self.alternatives],
            "rows": self.rows,
        }

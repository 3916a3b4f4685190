"""The result of `chsim why`: waiting entries and mutations, grouped by cause."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace

from clickhouse_sim.inspector.diagnosis.causes import Cause, Verdict
from clickhouse_sim.inspector.diagnosis.remedies.advice import Advice, Advised
from clickhouse_sim.inspector.diagnosis.remedies.steps import Type
from clickhouse_sim.inspector.diagnosis.remedies.stops import STOP_KINDS, needed_starts
from clickhouse_sim.inspector.diagnosis.remedies.templates import table_advice
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.diagnosis.wording import label, mutation_label
from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.model.table import Mutation, Replica, Table
from replica.protocol.part_name import PartName


@dataclass(frozen=True, slots=True)
class Question:
    """Narrows the explanations. `entry` and `mutation` are full znode names."""

    replica: str | None = None
    entry: str | None = None
    part: PartName | None = None
    mutation: str | None = None

    @property
    def is_general(self) -> bool:
        return not (self.entry or self.part or self.mutation)

    def is_about_entry(self, decoded: DecodedEntry) -> bool:
        if self.part and (entry := decoded.entry):
            return any(part and part.contains(self.part) for part in (*entry.virtual_parts, entry.new_part))
        return self.is_general or self.entry == decoded.znode


@dataclass(frozen=True, slots=True)
class Explanation(Advised):
    """The entries and mutations of one replica that share a cause. The field names are those of the output."""

    verdict: Verdict
    cause: str
    table: str
    zookeeper_path: str
    replica: str
    entries: list[str]
    mutations: list[str]
    age_seconds: int
    explanation: str
    advice: Advice


_Wait = tuple[DecodedEntry | Mutation | None, Cause]
_EVERYTHING = Question()


def explain(waits: Waits, question: Question = _EVERYTHING) -> list[Explanation]:
    """Return the explanations, the worst first. An entry with several causes is in the explanation of each."""
    return [explanation.reviewed(waits.rule) for explanation, _ in explained_causes(waits, question)]


def explained_causes(waits: Waits, question: Question = _EVERYTHING) -> list[tuple[Explanation, Cause]]:
    """As `explain`, with one of the causes of each explanation. These have yet to pass the rule."""
    groups: dict[tuple[Replica, str, str], list[_Wait]] = defaultdict(list)
    for replica in waits.table.replicas:
        if question.replica in (None, replica.name):
            for subject, cause in _waits(waits, replica, question):
                for single in cause.separated:
                    groups[replica, single.kind, single.replica].append((subject, single))
    found = ((_explanation(waits.table, replica, group), group[0][1]) for (replica, _, _), group in groups.items())
    return sorted(found, key=lambda pair: pair[0].verdict.rank)


def sentence(replica: Replica, subject: DecodedEntry | Mutation | None, cause: Cause) -> str:
    if subject is None:
        return cause.root
    if isinstance(subject, Mutation):
        return cause.sentence(f"{replica.name} waits for mutation {mutation_label(subject)}")
    return cause.sentence(f"{replica.name} waits for {label(subject)}")


def cause_advice(table: Table, replica: Replica, cause: Cause, *alike: Cause) -> Advice:
    """Return one remedy for `cause` and the causes `alike`, which have the same kind and replica."""
    cases = ({"mutation": each.mutation, **each.values} for each in (cause, *alike))
    distinct = {repr(case): case for case in cases}
    found = table_advice(cause.kind, table, cause.replica, *distinct.values())
    if cause.kind in STOP_KINDS and found.first.plan:
        return found.with_steps(needed_starts(table, replica.name, cause.replica, plan=found.first.plan))
    return found


def _waits(waits: Waits, replica: Replica, question: Question) -> Iterator[_Wait]:
    for entry in filter(question.is_about_entry, waits.queues[replica].entries.values()):
        yield entry, waits.cause(replica, entry)
    for mutation in waits.mutations[replica].unfinished:
        if question.is_general or question.mutation == mutation.id:
            yield mutation, waits.mutation_cause(replica, mutation)
    if question.is_general and (cause := waits.unavailable[replica]):
        yield None, cause


def _explanation(table: Table, replica: Replica, group: list[_Wait]) -> Explanation:
    # An entry one or two steps from the root shows the consequence and is still short to read.
    example, cause = min(
        group, key=lambda wait: (wait[1].verdict.rank, not isinstance(wait[0], DecodedEntry), -min(wait[1].depth, 2))
    )
    subjects = [subject for subject, _ in group if subject]
    help_ = cause_advice(table, replica, cause, *(each for _, each in group if each.verdict is cause.verdict))
    if cause.verdict is Verdict.WAITING and any(step.type is not Type.WAIT for step in help_.first.plan):
        help_ = replace(help_, before=f"If this persists: {help_.before}".rstrip())
    return Explanation(
        cause.verdict,
        cause.kind,
        table.name,
        table.path,
        replica.name,
        [each.znode for each in subjects if isinstance(each, DecodedEntry)],
        [each.id for each in subjects if isinstance(each, Mutation)],
        int(max((table.age(each.time) for each in subjects), default=0)),
        sentence(replica, example, cause),
        help_,
    )

"""How a seed can end.

A first choice does harm if a row loses its last copy, is doubled or ends up inactive, if it undoes a deliberate
DETACH, cancels a valid mutation or changes an answer (`answers.py`). A later remedy does not excuse that. An
all-clear is false if `check` exits with 0 while a needed row is missing or the judge finds another defect. "Other
wrong" is the rest, such as a false alarm, harm that no risk announces, a wrong rehearsal, or no cure within the
allowed rounds.

Never generated: a loss of Keeper after a failing MODIFY COLUMN, a second incident after a join of tables, and equal
events that each reached a different replica, whose parts look like copies of one insert.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum

from clickhouse_sim.rehearsal.rehearsal import Verdict


class Outcome(StrEnum):
    """From the best to the worst. A seed has the worst that applies."""

    HEALED = "healed by itself"
    CURED = "cured"
    NEEDS_FACT = "needs a fact"
    OTHER_WRONG = "other wrong"
    FALSE_ALL_CLEAR = "false all-clear"
    HARM = "harm by a first choice"

    @property
    def rank(self) -> int:
        return list(Outcome).index(self)

    @property
    def is_wrong(self) -> bool:
        return self.rank >= Outcome.OTHER_WRONG.rank


class Wrong(Exception):
    """`check` or `rehearse` broke a rule, and the seed cannot go on. The reason starts with the rule's name."""

    def __init__(self, outcome: Outcome, reason: str) -> None:
        super().__init__(reason)
        self.outcome = outcome


@dataclass
class Result:
    seed: int
    faults: list[str] = field(default_factory=list)
    variations: list[str] = field(default_factory=list)
    outcome: Outcome = Outcome.HEALED
    reason: str = ""
    is_clean: bool = False  # in the end, `check` and the judge found nothing
    needs_fact_for_rows: bool = False  # or for service, and not only to dispose of copies in detached/
    rehearsals: list[Verdict] = field(default_factory=list)
    safe_rehearsals: int = 0
    tried_alternatives: int = 0
    seconds: float = 0  # of real time
    executed: set[tuple[str, str]] = field(default_factory=set)  # each kind with the condition of its alternative
    log: list[str] = field(default_factory=list)

    def note(self, outcome: Outcome, reason: str = "") -> None:
        """Keep the worst outcome, with its first reason."""
        if reason:
            self.log.append(f"{outcome}: {reason}")
        if outcome.rank > self.outcome.rank:
            self.outcome, self.reason = outcome, reason

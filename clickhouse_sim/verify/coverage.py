"""The table of statements by faults, and the only function that turns it into a verdict."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import StrEnum

# Gaps that the options accept.
NOT_SELECTED, OTHER_PART, NO_RESTART = "not-selected", "other-part", "no-restart"
NOT_AVAILABLE = "not-available"  # with --against
# Gaps that cannot be accepted.
NO_BASELINE, NOT_RUN, BEHIND_FINDING = "no-baseline", "not-run", "behind-finding"
EARLIER_WARNING = "earlier-warning"  # in the stored report of a release that passed beside warnings

BUDGET = "budget"
GAPS = (
    "added-rows",
    BUDGET,
    "changed-history",
    "clock-partition",
    "clock-value",
    "dead-letter",
    "driver-failed",
    "ended-lag",
    "equal-rows",
    "gave-up",
    "history-failed",
    "late-insert",
    "later-statements",
    "live-rows",
    "merged-quorum-part",
    "merged-rows",
    "needs-model",
    "no-rows",
    "not-fired",
    "not-settled",
    "order-dependent",
    "other-writer",
    "outside-proxy",
    "random-sharding-key",
    "restart-failed",
    "safer-model",
    "scattered-versions",
    "shared-flush",
    "short-timeout",
    "skipped-shard",
    "timeout",
    "unchecked-total",
    "uncompared-rows",
    "unfaulted-source",
    "unread-input",
    "unstated-deployment",
    "unstated-release",
    "unsupported-statement",
    "unwatched",
)
"""The gaps that `--accept` takes."""


class Verdict(StrEnum):
    """From the worst to the best. The first three are wrong, and the next two are gaps."""

    LOST = "lost"
    DUPLICATED = "duplicated"
    WRONG = "wrong rows"
    GAVE_UP = "gave up"
    INCONCLUSIVE = "inconclusive"
    EXACTLY_ONCE = "exactly once"

    @property
    def exit_code(self) -> int:
        return {Verdict.LOST: 1, Verdict.DUPLICATED: 1, Verdict.WRONG: 1, Verdict.EXACTLY_ONCE: 0}.get(self, 3)

    @property
    def severity(self) -> int:
        """0 if right, 1 for a gap, 2 if wrong."""
        return (0, 3, 1).index(self.exit_code)


@dataclass(frozen=True, slots=True)
class Cells:
    """The cells of one fault that ended alike, by the numbers of their inserts and statements.

    Without numbers, this is one cell that concerns a whole run. `fault` is empty for the runs without faults. A gap
    has a name in `gap`. With `equivalent`, the cells are right without a run of their own. `alike` then
    names the fault that ran in their place, if the reason is that the program reacts alike to both.
    """

    fault: str
    verdict: Verdict
    gap: str = ""
    inserts: tuple[int, ...] = ()
    statements: tuple[int, ...] = ()
    equivalent: bool = False
    alike: str = ""

    @property
    def count(self) -> int:
        return len(self.inserts) + len(self.statements) or 1


def waived(table: Sequence[Cells], accepted: Collection[str]) -> set[str]:
    """Return the gaps that do not count. `--no-restart` and `--budget` cannot pass without one survived failure."""
    survived = any(cells.fault not in ("", "lag", "reordered-result") and not cells.gap for cells in table)
    return {gap for gap in accepted if survived or gap not in (NO_RESTART, BUDGET)}


def verdict_of(table: Sequence[Cells], accepted: Collection[str]) -> Verdict:
    """Return the worst verdict of any cell, except for accepted gaps. A cell that did not run is a gap."""
    ignored = waived(table, accepted)
    counted = [cells.verdict for cells in table if cells.verdict.exit_code != 3 or cells.gap not in ignored]
    return min(counted, key=list(Verdict).index, default=Verdict.INCONCLUSIVE)

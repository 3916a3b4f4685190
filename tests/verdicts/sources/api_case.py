"""A generated loader with an HTTP source, and the rules that say whether its design is safe."""

from __future__ import annotations

from tests.verdicts.sources.api_loader import PARTS
from tests.verdicts.sources.case import SourceCase

_REACTIONS = ("status", "throttled", "connection", "refused")
# With these, the loader continues without the page.
_DROPS_PAGE = ("end", "skip", "few-then-end", "few-then-skip")


class ApiCase(SourceCase):
    known_parts = PARTS

    @classmethod
    def fitted(cls, parts: dict[str, str]) -> ApiCase:
        case = cls(dict(parts))
        if case.has(flow="pages"):
            case.reset("progress")
        if case.has(flow="inbox"):
            # The next start would find the rest, so whether it is lost depends on the scheduler.
            for part in (*_REACTIONS, "retries"):
                if case.drops_page(part):
                    case.reset(part)
        if not any(case.parts[part] == "retry" for part in _REACTIONS):
            case.reset("retries")
        retries_a_status = case.has(status="retry") or case.has(throttled="retry")
        if not retries_a_status or case.drops_page("retries"):  # an outage could end during the waits
            case.reset("wait")
        return case

    def drops_page(self, part: str) -> bool:
        return self.parts[part] in _DROPS_PAGE

    @property
    def mistakes(self) -> list[str]:
        """A design without these is safe.

        It finishes only after it has inserted every page, and a page that it reads again is an equal batch.
        """
        rules = {
            "a kill before an insert loses a page that is already recorded as stored": self.has(progress="before"),
            "after one 503, the export is marked as done without that page": self.drops_page("status"),
            "after one 429, the export is marked as done without that page": self.drops_page("throttled"),
            "after a lost reply, the export is marked as done without that page": self.drops_page("connection"),
            "while the API refuses connections, the export is marked as done": self.drops_page("refused"),
            "after an outage has outlasted the retries, the export is marked as done": self.drops_page("retries"),
        }
        return [witness for witness, applies in rules.items() if applies]

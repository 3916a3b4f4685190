"""The server time zone of this process, which the types and the SQL engine share."""

from __future__ import annotations

import datetime
import zoneinfo
from dataclasses import dataclass


@dataclass(slots=True)
class ServerZone:
    """The zone of a DateTime whose type names none. Change it only through `use_server_zone`."""

    name: str = "UTC"

    def is_named(self, zone: str) -> bool:
        """Return whether a value of `session_timezone` means this zone. The empty one does."""
        return not zone or canonical_zone(zone) == self.name

    def date_of(self, seconds: float) -> datetime.date:
        zone = datetime.UTC if self.name == "UTC" else zoneinfo.ZoneInfo(self.name)
        return datetime.datetime.fromtimestamp(seconds, zone).date()


def canonical_zone(zone: str) -> str:
    """Return `UTC` for its other names."""
    return "UTC" if zone.removeprefix("Etc/") in ("UTC", "UCT", "Universal", "Zulu") else zone


SERVER_ZONE = ServerZone()

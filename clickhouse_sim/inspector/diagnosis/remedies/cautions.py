"""The warnings to show beside a server's message, if following its advice can lose rows."""

from __future__ import annotations

import re

# The patterns match the servers' wording, and not our own sentences about these commands.
_HARMS = {
    r"flags/force_restore_data": "force_restore_data moves parts to detached/, even if no other replica has them.",
    r"\b(run|see|use|and) SYSTEM RESTORE (DATABASE )?REPLICA": "A restore can replace rows by older ones.",
    r"\b(run|see|use|with)( on another replica:)? SYSTEM DROP ": "A dropped replica's own parts are lost.",
    r"max_suspicious_broken_parts|max_broken_tables_ratio": "A higher limit lets the server set more rows aside.",
    r"remove znode \S+ manually": "Without its is_active znode, two servers can act as one replica.",
    r"manually using DROP/DETACH PARTITION": "Dropping the partition also removes its intact rows.",
}


def caution(text: str) -> str:
    """Return the warning for a text that may quote a server, or ""."""
    harms = [harm for pattern, harm in _HARMS.items() if re.search(pattern, text, re.IGNORECASE)]
    return f"Do not act on the server's advice below. {' '.join(harms)} Follow only chsim's remedy." if harms else ""

"""Modifying and then resetting a setting restores the original settings, despite crashes in between."""

from __future__ import annotations

from collections.abc import Mapping

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from replica.server.service.server import DEFAULT_DATABASE, Server

NAME = INVARIANTS.add("RESET SETTING restores the settings")


def check_settings(name: str, server: Server, expected: Mapping[str, str]) -> None:
    """A replica has the settings that it was created with, once every alteration was taken back."""
    found = server.table(DEFAULT_DATABASE, "t").definition.settings
    if found != expected:
        raise PropertyBroken(NAME, f"{name} has the settings {dict(found)}, not {dict(expected)}")

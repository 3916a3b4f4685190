"""docs/reference/settings.md lists every setting, in order, with defaults and descriptions."""

from __future__ import annotations

import re
from dataclasses import fields

from replica.definition.metadata.settings import SETTINGS, ServerSettings
from tests.support.paths import ROOT

TABLE_SECTION, SERVER_SECTION = (ROOT / "docs/reference/settings.md").read_text().split("## Server settings")


def test_the_document_lists_every_setting_with_its_default_and_description() -> None:
    rows = re.findall(r"^\| `(\w+)` \| ([\w.]+) \| (.+) \|$", TABLE_SECTION, re.MULTILINE)
    assert rows == [(each.name, str(each.default), each.description) for each in SETTINGS.values()]


def test_the_document_of_server_settings_does_too() -> None:
    rows = re.findall(r"^\| `(\w+)` \| ([\w.]+) \| .+ \|$", SERVER_SECTION, re.MULTILINE)
    defaults = [(field.name, str(field.default)) for field in fields(ServerSettings)]
    assert rows == [(name, "0" if text == "False" else text) for name, text in defaults]

"""Regular expressions give the same result on every supported Python.

Before 3.11.5, as in Debian 12, a possessive repeat of a group can keep the input that its last, failed iteration
has read. An atomic group gives it back, so write `(?>…)*+` and not `(?:…)*+`.
"""

import re

import pytest

from tests.support.paths import ROOT

_TOKEN = re.compile(r"\\.|\[\^?\]?(?:\\.|[^\]\\])*\]|\(\?>|\(|\)(?:[*+?]\+)?")


def unsafe_groups(line):
    """Return where each group with a possessive repeat begins, unless it is atomic."""
    opened, found = [], []
    for token in _TOKEN.finditer(line):
        if token[0].startswith("("):
            opened.append(token)
        elif token[0].startswith(")") and opened:
            group = opened.pop()
            if token[0].endswith("+") and group[0] != "(?>":
                found.append(group.start())
    return found


@pytest.mark.parametrize(
    ("pattern", "unsafe"),
    [("(?:ab?c)*+", [0]), ("(?>ab?c)*+", []), (r"(?>[(]\)(a|b)++)*+", [8]), ("(?:a++)*", [])],
)
def test_the_check_finds_the_group(pattern, unsafe):
    assert unsafe_groups(pattern) == unsafe


def test_only_atomic_groups_repeat_possessively():
    assert [
        f"{path.relative_to(ROOT)}:{number}"
        for package in ("coordinator", "replica", "clickhouse_sim")
        for path in (ROOT / package).rglob("*.py")
        for number, line in enumerate(path.read_text().splitlines(), 1)
        if "+" in line and unsafe_groups(line)
    ] == []

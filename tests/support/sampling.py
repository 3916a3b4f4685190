"""The marker `sample(N)`: of a test's generated cases, all but N are marked `exhaustive`."""

from __future__ import annotations

from collections import defaultdict
from zlib import crc32

import pytest


@pytest.hookimpl(tryfirst=True)  # before the selection by markers
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Choose by a hash of the name: every run has the same sample, and it favors no axis of a matrix."""
    cases = defaultdict(list)
    for item in items:
        if marker := item.get_closest_marker("sample"):
            cases[item.nodeid.partition("[")[0], marker.args[0]].append(item)
    for (_, size), group in cases.items():
        for item in sorted(group, key=lambda case: crc32(case.name.encode()))[size:]:
            item.add_marker(pytest.mark.exhaustive)

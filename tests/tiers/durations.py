"""Report the time that each folder's tests took against its budget, and record it in `durations.tsv`.

A test's time includes its fixtures. It is wall-clock time, so an exceeded budget is reported and never fails a run.
"""

from __future__ import annotations

import csv
import tomllib
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path, PurePosixPath

import pytest

from tests.tiers.selection import TIERS, tier_of

BUDGETS = Path("tests/tiers/budgets.toml")
DURATIONS = Path("tests/tiers/durations.tsv")

Seconds = Mapping[tuple[str, str], float]  # by test file and tier


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--budgets", action="store_true", help="Print each folder's time against its budget.")
    parser.addoption("--record-durations", action="store_true", help=f"Write each file's time to {DURATIONS}.")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item):
    report = yield
    report.tier = tier_of(item)  # a report's attributes also reach the parent of parallel processes
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if not (config.option.budgets or config.option.record_durations):
        return
    measured: Counter[tuple[str, str]] = Counter()
    for reports in terminalreporter.stats.values():
        for report in reports:
            if hasattr(report, "tier"):
                measured[report.nodeid.partition("::")[0], report.tier] += report.duration
    recorded = _read(config.rootpath / DURATIONS)
    if config.option.budgets:
        terminalreporter.section("seconds by folder, summed over all processes")
        for line in _table(measured, recorded, tomllib.loads((config.rootpath / BUDGETS).read_text("utf-8"))):
            terminalreporter.write_line(line)
    if config.option.record_durations:
        existing = {key: seconds for key, seconds in recorded.items() if (config.rootpath / key[0]).exists()}
        _write(config.rootpath / DURATIONS, {**existing, **measured})


def _table(measured: Seconds, recorded: Seconds, budgets: Mapping[str, Mapping[str, int]]) -> Iterator[str]:
    yield f"{'tier':6} {'folder':34} {'took':>6} {'recorded':>9} {'budget':>7}"
    for tier, folders in budgets.items():
        took, before = _by_folder(measured, tier, folders), _by_folder(recorded, tier, folders)
        if not took:
            continue
        rows = [(folder, took[folder], before[folder], budget) for folder, budget in folders.items()]
        rows.append(("total", took.total(), before.total(), sum(folders.values())))
        for folder, seconds, recorded_seconds, budget in rows:
            remark = "  over budget" if seconds > budget else ""
            yield f"{tier:6} {folder:34} {seconds:6.0f} {recorded_seconds:9.0f} {budget:7}{remark}"


def _by_folder(times: Seconds, tier: str, folders: Mapping[str, int]) -> Counter[str]:
    """Count each file under the nearest folder that has a budget, or else only in the total."""
    totals: Counter[str] = Counter()
    for (file, file_tier), seconds in times.items():
        if file_tier == tier:
            parents = map(str, PurePosixPath(file).parents)
            totals[next((folder for folder in parents if folder in folders), "")] += seconds
    return totals


def _read(path: Path) -> Seconds:
    if not path.exists():
        return {}
    with path.open(newline="", encoding="utf-8") as file:
        rows = csv.DictReader(file, delimiter="\t")
        return {(row["file"], row["tier"]): float(row["seconds"]) for row in rows}


def _write(path: Path, times: Seconds) -> None:
    with path.open("w", newline="", encoding="utf-8") as output:
        writer = csv.writer(output, delimiter="\t", lineterminator="\n")
        writer.writerow(["file", "tier", "seconds"])
        for file, tier in sorted(times, key=lambda key: (key[0], TIERS.index(key[1]))):
            writer.writerow([file, tier, f"{times[file, tier]:.1f}"])

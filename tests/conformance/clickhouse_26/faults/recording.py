"""ClickHouse's outcome of every cell, as `scripts/differential --faults --record` stores it in `clickhouse.yaml`."""

from dataclasses import MISSING, asdict, dataclass, field, fields, replace
from pathlib import Path

import yaml

from tests.conformance.clickhouse_26.faults.cells import Baseline, Cell, Outcome, cells_of
from tests.conformance.clickhouse_26.faults.operations import OPERATIONS

PATH = Path(__file__).with_name("clickhouse.yaml")
_HEADER = """\
# What ClickHouse 26.11 does under faults. Written by `scripts/differential --faults --record`; do not edit.
# `Baseline` and `Outcome` in cells.py explain the fields. A cell is POINT/FAULT/RETRY.
# A cell that is listed under several outcomes has a race, and races.py gives its reason.
"""
_DEFAULTS = {each.name: each.default for each in fields(Outcome) if each.default is not MISSING}


@dataclass
class Recording:
    baselines: dict[str, Baseline] = field(default_factory=dict)  # by the operation's name
    outcomes: dict[Cell, list[Outcome]] = field(default_factory=dict)

    @classmethod
    def read(cls, path=PATH):
        recording = cls()
        for operation, entry in yaml.load(path.read_text(), getattr(yaml, "CSafeLoader", yaml.SafeLoader)).items():
            recording.baselines[operation] = Baseline(**entry["without_faults"])
            for values in entry["outcomes"]:
                names = values.pop("cells")
                outcome = Outcome(**{**values, "stuck": tuple(values.get("stuck", ()))})
                for name in names:
                    recording.outcomes.setdefault(Cell.parse(f"{operation}/{name}"), []).append(outcome)
        return recording

    def write(self, path=PATH):
        document = {
            operation: {
                "statement": OPERATIONS[operation].statement,
                "settings": OPERATIONS[operation].settings,
                "without_faults": {name: _inline(value) for name, value in asdict(self.baselines[operation]).items()},
                "outcomes": self._grouped(operation),
            }
            for operation in OPERATIONS
            if operation in self.baselines
        }
        path.write_text(_HEADER + yaml.dump(document, Dumper=_Dumper, sort_keys=False, width=110))

    def cells(self):
        """Return all cells, also those without an outcome yet."""
        return [cell for name, baseline in self.baselines.items() for cell in cells_of(name, baseline.points)]

    def allows(self, cell, outcome):
        return any(not differing_fields(outcome, recorded) for recorded in self.outcomes.get(cell, []))

    def add(self, cell, outcome):
        known = self.outcomes.setdefault(cell, [])
        for index, recorded in enumerate(known):
            if not differing_fields(outcome, recorded):
                known[index] = replace(recorded, later=recorded.later or outcome.later)
                return
        known.append(outcome)

    def _grouped(self, operation):
        groups = {}
        for cell in cells_of(operation, self.baselines[operation].points):
            for outcome in self.outcomes.get(cell, []):
                values = {name: _inline(value) for name, value in shown_fields(outcome).items()}
                group = groups.setdefault(repr(outcome), {"cells": _InlineList(), **values})
                group["cells"].append(str(cell).partition("/")[2])
        return list(groups.values())


def shown_fields(outcome):
    return {name: value for name, value in asdict(outcome).items() if value != _DEFAULTS.get(name, MISSING)}


def differing_fields(one, other):
    """Return the names of the fields that differ. The later rows count only if both runs waited for them."""
    names = [each.name for each in fields(Outcome) if getattr(one, each.name) != getattr(other, each.name)]
    if one.later is None or other.later is None:
        return [name for name in names if name != "later"]
    return names


class _InlineList(list):
    pass


class _InlineDict(dict):
    pass


def _inline(value):
    if isinstance(value, dict):
        return _InlineDict(value)
    return _InlineList(value) if isinstance(value, list | tuple) else value


class _Dumper(yaml.SafeDumper):
    def ignore_aliases(self, data):
        return True


_Dumper.add_representer(
    _InlineList, lambda dumper, value: dumper.represent_sequence("tag:yaml.org,2002:seq", value, True)
)
_Dumper.add_representer(
    _InlineDict, lambda dumper, value: dumper.represent_mapping("tag:yaml.org,2002:map", value, True)
)

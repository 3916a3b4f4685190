"""What the znodes of quorum inserts hold: a part that waits for its quorum, and the last ones that reached it.

ClickHouse: ReplicatedMergeTreeQuorumEntry.h, ReplicatedMergeTreeQuorumAddedParts.h.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from types import MappingProxyType

from replica.api.errors import CannotParseText, ClickHouseError
from replica.protocol.entry_text import EntryReader, escaped
from replica.protocol.part_name import PartName
from replica.protocol.plurals import counted


@dataclass(frozen=True, slots=True)
class QuorumStatus:
    """The value of `quorum/status` and `quorum/parallel/<part>`: who has the part, of how many that must."""

    part: PartName
    required: int
    replicas: frozenset[str]

    @property
    def is_reached(self) -> bool:
        return len(self.replicas) >= self.required

    def having(self, *replicas: str) -> QuorumStatus:
        """The status once these have the part as well."""
        return replace(self, replicas=self.replicas | set(replicas))

    def to_text(self) -> str:
        head = (
            f"version: 1\npart_name: {self.part}\nrequired_number_of_replicas: {self.required}\n"
            f"actual_number_of_replicas: {len(self.replicas)}\nreplicas:\n"
        )
        return head + "".join(f"{escaped(name)}\n" for name in sorted(self.replicas))

    @staticmethod
    def parse(value: bytes) -> QuorumStatus:
        """Raises CannotParseText for text of any other form."""
        reader = EntryReader(value.decode("utf-8", "replace"))
        try:
            reader.skip("version: 1")
            part = reader.part("part_name: ")
            required = reader.number("required_number_of_replicas: ")
            actual = reader.number("actual_number_of_replicas: ")
            reader.skip("replicas:")
            names = [reader.escaped_line() for _ in range(min(actual, len(value)))]
            reader.end()
        except ClickHouseError as problem:
            raise CannotParseText(f"Invalid quorum status: {value!r}: {problem}") from problem
        if len(set(names)) != actual:
            raise CannotParseText(f"Invalid quorum status: {value!r} does not list {counted(actual, 'replica')}")
        return QuorumStatus(part, required, frozenset(names))


@dataclass(frozen=True, slots=True)
class LastParts:
    """The value of `quorum/last_part`: of each partition the last of the parts that have reached their quorum."""

    by_partition: Mapping[str, PartName] = field(default_factory=lambda: MappingProxyType({}))

    def after(self, part: PartName) -> LastParts:
        """The last parts once this one has reached its quorum, even if it replaces one with a greater number."""
        return LastParts({**self.by_partition, part.partition_id: part})

    def without(self, drop_range: PartName) -> LastParts:
        """The last parts once this range is dropped."""
        return LastParts(
            {partition_id: part for partition_id, part in self.by_partition.items() if not drop_range.contains(part)}
        )

    def to_text(self) -> str:
        lines = [f"{partition_id}\t{part}\n" for partition_id, part in sorted(self.by_partition.items())]
        return f"version: 2\nparts count: {len(lines)}\n" + "".join(lines)

    @staticmethod
    def parse(value: bytes) -> LastParts:
        """Nothing means none, and a bare name is what old releases wrote. Raises CannotParseText for other text."""
        text = value.decode("utf-8", "replace")
        if not text:
            return LastParts()
        try:
            if not text.startswith("version: "):
                return LastParts().after(PartName.parse(text.strip()))
            version, count, *lines = text.splitlines()
            named = dict(line.split("\t") for line in lines)
            if version != "version: 2" or count != f"parts count: {len(lines)}" or len(named) != len(lines):
                raise CannotParseText("unexpected version or part count")
            return LastParts({partition_id: PartName.parse(name) for partition_id, name in named.items()})
        except (ClickHouseError, ValueError) as problem:
            raise CannotParseText(f"Invalid quorum/last_part value: {value!r}: {problem}") from problem

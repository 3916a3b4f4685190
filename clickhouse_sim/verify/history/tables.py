"""The rows that a run left, in a form that can be compared between runs."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from clickhouse_sim.sql.text.table_name import parse_table_name
from clickhouse_sim.verify.options.errors import BadOptions
from replica.protocol.quoting import did_you_mean

Rows = Counter[tuple[str, ...]]


@dataclass(frozen=True, slots=True)
class Roles:
    """With `sums`, a lost or duplicated row changes values instead of the number of rows.

    A duplicate may change the `totals`, and does change the `counters` unless it has 0 there. A merge combines
    the rows that agree in the columns of the `key`.
    """

    sums: bool = False
    sign: str = ""
    totals: tuple[str, ...] = ()
    counters: tuple[str, ...] = ()
    key: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Contents:
    """A table's rows on each replica. Those of a non-replicated table are added up, under an empty name.

    A merging engine is read with FINAL, and `unmerged` has its rows without FINAL. In a sharded table, a replica
    stands for the whole: its rows and those of the first replica of each other shard. `split` counts the rows that
    only a merge across shards would replace. The last fields name a Distributed table that reads each row twice,
    that reads only some, or whose sharding key has a column outside the table's ORDER BY.
    """

    columns: tuple[str, ...]
    copies: dict[str, Rows]
    roles: Roles
    unmerged: Contents | None = None
    split: int = 0
    read_twice_by: str = ""
    read_in_part_by: str = ""
    scattered_by: str = ""

    @property
    def rows(self) -> Rows:
        return next(iter(self.copies.values()))

    def distinct(self, column: str) -> set[str]:
        place = self.columns.index(column)
        return {row[place] for row in self.rows}

    def projected(self, columns: tuple[str, ...]) -> Contents:
        """Keep the given columns, as far as the table has them."""
        places = [self.columns.index(name) for name in columns if name in self.columns]
        copies = {
            replica: Counter(tuple(row[place] for place in places) for row in rows.elements())
            for replica, rows in self.copies.items()
        }
        unmerged = self.unmerged.projected(columns) if self.unmerged else None
        return Contents(tuple(self.columns[place] for place in places), copies, self.roles, unmerged)


@dataclass(frozen=True, slots=True)
class Definition:
    """A table or view. Two are equal if their statements are, apart from a ZooKeeper path.

    `key` has the columns in its ORDER BY. A materialized view passes the inserts into its `source` to its `target`,
    which is its own name if it has an inner table.
    """

    name: str
    tree: str = field(repr=False)
    sql: str = field(compare=False)
    engine: str = ""
    key: tuple[str, ...] = ()
    source: str = ""
    target: str = ""
    is_grouped: bool = False  # its query has GROUP BY


Definitions = Mapping[str, Counter[Definition]]
"""By name, the number of servers that have each definition."""


@dataclass(frozen=True, slots=True)
class Tables:
    """`contents` is by table name. An inner table has the name of its view, since its own differs between runs.

    `distributed` names the Distributed tables, which `shown` maps to their local ones.
    `partition_columns` are the columns that each table's partition key depends on.
    `without_effect` describes what was declared but does nothing here, and `keeper_maps` are not compared.
    `objects` are those of each server by name, with a function as `function f` and a database as `database d`.
    """

    contents: Mapping[str, Contents]
    views: Mapping[str, str]
    distributed: tuple[str, ...] = ()
    partition_columns: Mapping[str, Sequence[str]] = field(default_factory=dict)
    without_effect: tuple[str, ...] = ()
    keeper_maps: tuple[str, ...] = ()
    definitions: Definitions = field(default_factory=dict)
    objects: Mapping[str, Mapping[str, Definition]] = field(default_factory=dict)

    def shown(self, table: str) -> str:
        return self.views.get(table, table)


@dataclass(frozen=True, slots=True)
class Answer:
    """What the query of an `--assert` returned on one replica.

    `values` are its distinct values: 0, 1 or None. `operands` describes what a row that is not true has compared.
    """

    replica: str
    values: frozenset[object] = frozenset()
    operands: str = ""
    error: str | None = None


@dataclass(frozen=True, slots=True)
class Stated:
    """The values that a backend has read for `--expect` and `--assert`. `judge/stated.py` judges them.

    `files` has the rows of each file, by database and table. That table is either in `found`, with the columns of its
    file, or in `unreadable`, with the error. `answers` pairs the text of each assertion with its results. `tables`
    store the rows that the files and assertions describe.
    """

    files: Mapping[tuple[str, str], Contents] = field(default_factory=dict, repr=False)
    found: Mapping[tuple[str, str], Contents] = field(default_factory=dict, repr=False)
    unreadable: Mapping[tuple[str, str], str] = field(default_factory=dict)
    answers: Sequence[tuple[str, Sequence[Answer]]] = ()
    tables: frozenset[str] = frozenset()


def resolved_name(option: str, given: str, known: Collection[str]) -> str:
    """Return a table's full name. The database may be omitted if the name is unique. Raises BadOptions."""
    if len(matches := matching_names(given, known)) == 1:
        return matches[0]
    if not known:
        raise BadOptions(f"{option} {given}: there are no tables after the run. Create them with --schema")
    hint = "" if matches else did_you_mean(given, [*known, *(each.partition(".")[2] for each in known)])
    raise BadOptions(f"{option} {given} must name one of the tables {', '.join(matches or known)}.{hint}")


def matching_names(given: str, known: Collection[str]) -> list[str]:
    """Return the full names that a name from an option can mean. An exact one excludes the others."""
    database, table = parse_table_name(given)
    if exact := [name for name in (f"{database}.{table}", given) if name in known]:
        return exact[:1]
    return [name for name in known if name.partition(".")[2] in (given, given.strip('`"'))]

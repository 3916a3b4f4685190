"""What follows the word PARTITION in a statement: the value of a partition's expression, or ID and its id."""

from __future__ import annotations

from clickhouse_sim.sql.grammar import check_expression
from clickhouse_sim.sql.tokens import Cursor
from replica.api.errors import BadArguments, NotImplementedInModel


def parse_partition(cursor: Cursor, clauses: tuple[tuple[str, ...], ...], all_is: str) -> tuple[str, str]:
    """The text of the partition's value, and its id; one of them is empty.

    `clauses` may follow the value. `all_is` says what to do instead of PARTITION ALL, which names no partition.
    Raises SqlSyntaxError, BadArguments for an empty id, NotImplementedInModel for ALL.
    """
    if cursor.take_words("ID"):
        partition_id = cursor.string("the id of a partition, a string")
        if not partition_id:
            raise BadArguments("a partition id cannot be empty")
        return "", partition_id
    if cursor.take_words("ALL"):
        raise NotImplementedInModel(f"PARTITION ALL {all_is}")
    text = cursor.skip_balanced(*clauses)
    if not text:
        raise cursor.error("the value of a partition, or ID and its id")
    check_expression(text, "PARTITION")
    return text, ""

"""A retry is called safe only where it is recognised."""

from __future__ import annotations

import pytest

from clickhouse_sim.endpoints.flight.blocks import retry_advice
from replica.api.commands import BlockOutcome, DeduplicateInsert, InsertOptions, RowSource, ViewOutcome
from replica.dedup.mode import deduplication_of

ON = deduplication_of(InsertOptions())
OFF = ON.in_table(0, "non_replicated_deduplication_window")


@pytest.mark.parametrize(
    ("options", "outcome", "because"),
    [
        (InsertOptions(deduplicate_insert=DeduplicateInsert.DISABLE), None, "deduplicate_insert = disable"),
        (InsertOptions(row_source=RowSource.UNSTABLE_SELECT), None, "the SELECT is not stable"),
        (InsertOptions(), BlockOutcome(0, 1, (), str(OFF)), "window = 0"),
        (
            InsertOptions(),
            BlockOutcome(0, 1, (), str(ON), views=(ViewOutcome(("v",), "d", (), str(OFF)),)),
            "in d is",
        ),
    ],
)
def test_who_would_double_rows_is_warned(options: InsertOptions, outcome: BlockOutcome | None, because: str) -> None:
    advice = retry_advice(options, outcome)
    assert "will duplicate stored rows" in advice
    assert because in advice


def test_without_an_answer_nothing_is_promised_of_the_table() -> None:
    assert retry_advice(InsertOptions(), BlockOutcome(0, 1, (), str(ON))).endswith("is safe to retry the same insert")
    assert retry_advice(InsertOptions(), None).endswith(
        "is safe to retry the same insert in tables with a deduplication window"
    )

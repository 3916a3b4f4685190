"""Which rows the model of mutations allows a part to lack."""

import pytest

from clickhouse_sim.simulation.model.mutation_statements import MutationStatement, Row
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.mutations.row_model import RowModel
from replica.protocol.part_name import PartName

PART = PartName.parse("0_0_0_0")
KEPT, DELETED = Row(0, 0, 1), Row(2, 2, 3)


def test_a_row_that_a_later_mutation_deletes_is_lost_only_with_its_block():
    model = RowModel()
    model.add_block(PART, [KEPT, DELETED])
    model.send(MutationStatement("DELETE", lambda row: None if row == DELETED else row))
    model.record("0000000000", "DELETE", {"0": 1})
    with pytest.raises(PropertyBroken, match=r"lacks the rows \[Row\(k=2,"):
        model.check_part("r1", PART, [KEPT])
    model.is_destroyed = lambda block: block == PART
    model.check_part("r1", PART, [KEPT])
    with pytest.raises(PropertyBroken, match=r"lacks the rows \[Row\(k=0,"):
        model.check_part("r1", PART, [])

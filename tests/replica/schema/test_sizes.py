"""The size of a block is known before its values are expanded."""

import pyarrow as pa
import pytest

from replica.api.errors import BadArguments
from replica.schema.sizes import decoded_bytes

TEXT, WORD = "a" * 992, 1000  # a string counts eight bytes more
WORDS = pa.DictionaryArray.from_arrays([0, 1, 0, None, 0], [TEXT, ""])


@pytest.mark.parametrize(
    ("values", "size"),
    [
        (WORDS, 3 * WORD + 8),
        (WORDS[2:], 2 * WORD),
        (pa.array(["", TEXT, TEXT], pa.string_view())[1:], 2 * WORD),
        (pa.RunEndEncodedArray.from_arrays([10, 10**12], ["", TEXT])[5:], 5 * 8 + (10**12 - 10) * WORD),
        (pa.StructArray.from_arrays([WORDS, pa.array(range(5))], ["a", "b"])[4:], WORD + 8),
        (pa.ListArray.from_arrays([0, 2, 5], WORDS)[1:], 8 + 2 * WORD),
        (pa.FixedSizeListArray.from_arrays(WORDS[:4], 2)[1:], WORD),
        (pa.ListViewArray.from_arrays([0] * 100, [2] * 100, [TEXT, TEXT]), 100 * (8 + 2 * WORD)),
        (pa.MapArray.from_arrays([0, 5], pa.array(range(5)), WORDS), 8 + 40 + 3 * WORD + 8),
        (pa.DictionaryArray.from_arrays([0] * 7, pa.ListArray.from_arrays([0, 1], WORDS)), 7 * (8 + WORD)),
        (pa.array([], pa.string_view()), 0),
        (pa.array(range(10)), 80),
    ],
    ids=lambda each: str(getattr(each, "type", ""))[:30],
)
def test_shared_values_count_each_time(values, size):
    assert decoded_bytes(pa.table({"a": values})) == size


def test_an_index_outside_its_dictionary_is_refused():
    with pytest.raises(BadArguments, match="not valid Arrow data"):
        decoded_bytes(pa.table({"a": pa.DictionaryArray.from_arrays([9], ["a"], safe=False)}))

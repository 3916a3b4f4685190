"""The engine formats the results of `chsim sql`, and they keep what `--format` promises."""

import csv
import io
import json

import pytest

from clickhouse_sim.client.script import Reply
from clickhouse_sim.endpoints.flight.rows import replies
from clickhouse_sim.sql.execute.progress import Summary
from clickhouse_sim.sql.query.select import parse_select
from clickhouse_sim.sql.query.sources.sources import GivenSource

TEXTS = [b"a/b", b"\\/", b"\\\\/\\", b"\xff\xe2\x82", "é€".encode(), b'"\n,"=1', b"\0\x1b[0m\x7f", b"", b"=1", b" -2"]
LISTED = ", ".join(f"unhex('{text.hex()}')" for text in TEXTS)
IN_BLOCKS = f"SELECT [{LISTED}][number + 1] AS s FROM numbers({len(TEXTS)}) SETTINGS max_block_size = 3"


def printed(sql, output_format):
    pieces = replies(parse_select(sql).result(GivenSource({})), "", output_format, Summary())
    return b"".join(content for reply, content in pieces if reply is Reply.TEXT)


def test_json_is_valid_and_keeps_every_byte():
    lines = printed(IN_BLOCKS, "jsonl").decode().splitlines()
    assert lines[0] == '{"s":"a/b"}'
    for rows in (map(json.loads, lines), json.loads(printed(IN_BLOCKS, "json").decode())):
        assert [row["s"].encode(errors="surrogateescape") for row in rows] == TEXTS


@pytest.mark.parametrize(("output_format", "expected"), [("json", b"[\n]\n"), ("jsonl", b""), ("csv", b'"n"\n')])
def test_a_result_without_rows(output_format, expected):
    assert printed("SELECT number AS n FROM numbers(0)", output_format) == expected


def test_safe_csv_marks_only_text_that_begins_like_a_formula():
    text = printed(IN_BLOCKS, "csv-safe").decode("latin-1")
    fields = [field.encode("latin-1") for (field,) in csv.reader(io.StringIO(text))]
    assert fields == [b"s", *TEXTS[:-2], b"'=1", b"' -2"]
    assert printed("SELECT -1, (2, 3) AS t", "csv-safe") == b'"\'-1","t"\n-1,"(2,3)"\n'


def test_vertical_escapes_control_characters_and_omits_no_row():
    text = printed("SELECT NULL AS n, '\\x1b\\xff\\xc2\\x9b' AS s FROM numbers(10001)", "vertical").decode()
    assert text.endswith("Row 10001:\n──────────\nn: NULL\ns: \\x1b\\xff\\x9b\n")


def test_the_format_does_not_change_the_values():
    (row,) = json.loads(printed("SELECT toJSONString(('/', toDecimal32(1.5, 1))) AS j", "json"))
    assert row["j"] == '["\\/",1.5]'

"""The zone of a DateTime in Native output."""

from clickhouse_sim.formats.native.zones import with_zones


def test_the_header_gets_its_zone():
    start = b"\x01\x01\xc8\x01" + b"t" * 200
    restored = with_zones(start + b"\x08DateTime1234", [("t" * 200, "DateTime('UTC')")])
    assert restored == start + b"\x0fDateTime('UTC')1234"


def test_data_that_looks_like_a_header_is_not_changed():
    block = b"\x02\x01\x01s\x06String\x0b\x01t\x08DateTime\x01t\x08DateTime1234"
    assert with_zones(block, [("s", "String"), ("t", "DateTime('UTC')")]) == block

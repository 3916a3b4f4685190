"""Stored definitions round-trip, and damage never yields a different definition."""

import json
from dataclasses import fields

import pytest

from replica.api.commands import ColumnDefinition, CreateAlias, CreateView
from replica.api.errors import CorruptedData, UnknownFormatVersion
from replica.server.service.catalog_format import decode_definition, encode_definition
from tests.support.cluster import definition
from tests.support.damage import every_damage

pytestmark = pytest.mark.parametrize(
    "stored",
    [
        definition(settings={"replicated_deduplication_window": "100"}, uuid="u"),
        CreateView(
            "default", "v", "default", "to", "default", "t", "SELECT k FROM t", (ColumnDefinition("k", "UInt8", "1"),)
        ),
        CreateAlias("default", "a", "default", "t", ("t",)),
    ],
    ids=["table", "view", "alias"],
)


def test_every_field_is_stored(stored):
    data = encode_definition(stored)
    assert decode_definition(data, "t.json") == stored
    assert set(json.loads(data)) == {"format_version", "checksum", "kind", *(each.name for each in fields(stored))}


def test_every_bit_flip_and_truncation_is_refused(stored):
    for damaged in every_damage(encode_definition(stored)):
        with pytest.raises((CorruptedData, UnknownFormatVersion), match="Nothing was changed"):
            decode_definition(damaged, "t.json")

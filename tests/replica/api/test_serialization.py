"""Every command and outcome survives its JSON form, and other JSON is refused."""

import json
from dataclasses import fields, is_dataclass
from enum import StrEnum
from types import NoneType, UnionType
from typing import get_args, get_origin, get_type_hints

import pytest

from replica.api.commands import BlockOutcome, Command, InsertOptions, from_json, to_json
from replica.api.errors import BadArguments


def example(kind, option, depth=0):
    """Return a value with every field set. `option` selects the member of each union."""
    if isinstance(kind, UnionType):
        options = get_args(kind)
        return None if depth > 1 else example(options[option % len(options)], option, depth)
    if is_dataclass(kind):
        types = get_type_hints(kind)
        return kind(**{each.name: example(types[each.name], option, depth + 1) for each in fields(kind)})
    if get_origin(kind) is tuple:
        return tuple(example(each, option) for each in get_args(kind) if each is not ...)
    if get_origin(kind):
        return {"key": "value"}
    return list(kind)[-1] if issubclass(kind, StrEnum) else {str: "a", int: 2, NoneType: None}.get(kind, kind())


@pytest.mark.parametrize("kind", [*get_args(Command), InsertOptions, BlockOutcome])
def test_a_value_keeps_its_fields_and_their_types(kind):
    for option in range(3):
        value = example(kind, option)
        assert repr(from_json(to_json(value))) == repr(value)
        assert from_json(to_json(value)) == value


TABLE = {"database": "d", "table": "t"}


@pytest.mark.parametrize(
    ("record", "message"),
    [
        ({"kind": "ColumnDefinition", "name": "a", "type": "UInt8"}, "'ColumnDefinition'"),
        ({"kind": "DropTable", "database": "d"}, "missing 1 required .* 'table'"),
        ({"kind": "DropTable", **TABLE, "force": True}, "unexpected keyword argument 'force'"),
        ({"kind": "SyncReplica", **TABLE, "mode": "fast"}, "'fast' is not a valid SyncMode"),
        ({"kind": "OptimizeTable", **TABLE, "deduplicate_by": "ab"}, '"ab" is not a tuple'),
        ({"kind": "FlushAsyncInserts", "tables": [["d"]]}, r'\["d"\] is not a tuple\[str, str\]'),
        ({"kind": "CreateMemoryTable", **TABLE, "columns": ["a"]}, "ColumnDefinition must be an object, not str"),
    ],
)
def test_other_json_is_refused_with_the_reason(record, message):
    with pytest.raises(BadArguments, match=f"Unrecognized command: .*{message}"):
        from_json(json.dumps(record))

"""Every error class has the name that ClickHouse gives its code."""

import json

from replica.api import errors
from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.engine import connect


def test_names_match_codes():
    kinds = [each for each in ClickHouseError.__subclasses__() if each.__name__ in vars(errors)]
    with connect() as connection:
        sql = f"SELECT arrayMap(code -> errorCodeToName(code), {[each.code for each in kinds]})"
        (names,) = json.loads(connection.query(sql, "JSONCompactEachRow").text)
    assert names == [each.name for each in kinds]

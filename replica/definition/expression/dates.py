"""Functions of dates and times, each in the time zone of its argument's type."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from replica.api.errors import CannotParseDate, IllegalTypeOfArgument
from replica.definition.expression.vector import Vector
from replica.schema.memory import dtype
from replica.schema.types import DataType, Kind, integer_type, parse_type
from replica.schema.types.moments import DateTime64
from replica.schema.zones import offsets_around, offsets_at_instants

_MOMENTS = (Kind.DATE, Kind.DATE32, Kind.DATETIME, Kind.DATETIME64)
_DATE = parse_type("Date")
_SECONDS_A_DAY = 86_400
_LAST_DAY = (2**32 - 1) // _SECONDS_A_DAY


@dataclass(frozen=True, slots=True)
class OfDay:
    """A function of the day on which a moment falls. `of_days` makes numbers of `datetime64[D]`."""

    name: str
    type: DataType
    of_days: Callable[[np.ndarray], np.ndarray]

    def result(self, argument: DataType) -> DataType:
        if argument.kind not in _MOMENTS:
            raise IllegalTypeOfArgument(
                f"Illegal type {argument} of argument of function {self.name}. Should be Date or DateTime."
            )
        return self.type

    def compute(self, arguments: tuple[Vector, ...], result: DataType) -> Vector:
        (argument,) = arguments
        days = _days(argument)
        if days.size > 1 and (last := int(days.max())) - (first := int(days.min())) < days.size:
            # Calendar arithmetic is slow, and a block usually spans few days.
            return Vector(result, self._numbers(np.arange(first, last + 1)).take(days - first), argument.nulls)
        return Vector(result, self._numbers(days), argument.nulls)

    def _numbers(self, days: np.ndarray) -> np.ndarray:
        in_range = np.clip(self.of_days(days.astype("M8[D]")), 0, np.iinfo(dtype(self.type)).max)
        return np.asarray(in_range).astype(dtype(self.type))


def _months(days: np.ndarray) -> np.ndarray:
    """Since 1970."""
    return days.astype("M8[M]").astype(np.int64)


def _year(days: np.ndarray) -> np.ndarray:
    return np.asarray(1970 + _months(days) // 12)


def _yyyymm(days: np.ndarray) -> np.ndarray:
    return np.asarray(_year(days) * 100 + _months(days) % 12 + 1)


def _yyyymmdd(days: np.ndarray) -> np.ndarray:
    return np.asarray(_yyyymm(days) * 100 + days.astype(np.int64) - _start_of(1, days) + 1)


def _start_of(months: int, days: np.ndarray) -> np.ndarray:
    """The first day of a period of so many months."""
    return np.asarray(_months(days) // months * months).astype("M8[M]").astype("M8[D]").astype(np.int64)


def _monday(days: np.ndarray) -> np.ndarray:
    return np.asarray((days.astype(np.int64) + 3) // 7 * 7 - 3)  # 1970 began on a Thursday


OF_DAYS = (
    OfDay("toYear", integer_type(2, signed=False), _year),
    OfDay("toYYYYMM", integer_type(4, signed=False), _yyyymm),
    OfDay("toYYYYMMDD", integer_type(4, signed=False), _yyyymmdd),
    OfDay("toMonday", _DATE, _monday),
    OfDay("toStartOfMonth", _DATE, partial(_start_of, 1)),
    OfDay("toStartOfQuarter", _DATE, partial(_start_of, 3)),
    OfDay("toStartOfYear", _DATE, partial(_start_of, 12)),
)


def type_of_date(argument: DataType) -> DataType:
    """Of toDate: Date."""
    if argument.kind not in (*_MOMENTS, Kind.STRING):
        raise IllegalTypeOfArgument(
            f"Illegal type {argument} of argument of function toDate. Supported types: Date, DateTime or String."
        )
    return _DATE


def evaluate_date(arguments: tuple[Vector, ...], result: DataType) -> Vector:
    """The day on which the moment falls; of a String, the day that it spells."""
    (argument,) = arguments
    days = _spelled_days(argument.values) if argument.type.kind is Kind.STRING else _days(argument)
    if argument.type.kind is Kind.DATETIME:
        days = np.maximum(days, 0)  # west of Greenwich, the first hours of DateTime are in 1969
    return Vector(result, days.astype(np.uint16), argument.nulls)


def midnights(days: np.ndarray, zone: str) -> np.ndarray:
    """The seconds since 1970 at which days begin in a time zone; days that no DateTime reaches count as the last."""
    local = np.minimum(days.astype(np.int64), _LAST_DAY) * _SECONDS_A_DAY
    before, _ = offsets_around(local, zone)
    return np.asarray(local - before)


def _days(moments: Vector) -> np.ndarray:
    """Days since 1970."""
    if moments.type.kind in (Kind.DATE, Kind.DATE32):
        return np.asarray(moments.values)
    instants = moments.values.astype(np.int64)
    if isinstance(moments.type, DateTime64):
        instants = instants // 10**moments.type.scale
    return np.asarray((instants + offsets_at_instants(instants, moments.type.zone)) // _SECONDS_A_DAY)


def _spelled_days(strings: pa.Array | pa.Scalar) -> np.ndarray:
    """The days that texts spell, moved into the range of Date as ClickHouse does."""
    try:
        dates = pc.cast(pc.cast(strings, pa.large_string()), pa.date32())
    except pa.ArrowInvalid as problem:
        raise CannotParseDate(f"Cannot parse date: expected YYYY-MM-DD. {problem}") from None
    if isinstance(dates, pa.Scalar):
        days = np.asarray(dates.value)
    else:
        days = dates.view(pa.int32()).to_numpy(zero_copy_only=True)
    return np.asarray(days.clip(0, 2**16 - 1))

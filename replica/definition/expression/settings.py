"""The query settings that change what a function returns, or whether it is allowed."""

from __future__ import annotations

import re
from collections.abc import Iterable

Settings = tuple[tuple[str, str], ...]

_OF_FUNCTIONS = re.compile(
    r"""
    allow_(custom_error_code|deprecated_error_prone|experimental_\w+_functions|hyperscan|lossy_numeric|nonconst_time
        |nullable_tuple|simdjson|special_bool)
    |enable_(extended_results|ipcrypt|named_columns)|max_(hyperscan|rand|wkb)_|use_(legacy_to_time|variant_)
    |validate_(enum_literals|polygons)|(dynamic|variant)_throw_on|(json_(extract|type)|type_json)_
    |(array_count|bool|cast|count_matches|date_time|formatdatetime|functions?|highlight|parsedatetime|qbit|splitby)_
    |check_conversion_|decimal_check_|extract_key_value_|geo_distance_|geotoh3_|h3togeo_|interval_output_
    |least_greatest_|precise_float_|regexp_max_|reject_expensive_|session_timezone|short_circuit_
    |to_start_of_interval_|transform_null_in|input_format_(ipv[46]_default|try_infer_)
    |output_format_(json_(escape|map_as|named|quote|skip)|always_write_decimal|decimal_trailing|float_precision)
    """,
    re.VERBOSE,
)
# The Arrow evaluator has arithmetic, comparisons, casts and functions of dates, with default settings.
_OF_ARROW_FUNCTIONS = re.compile(r"session_timezone|enable_extended_results|date_time_overflow|cast_string_to_date")

# The engine reads Arrow with casts, and a time column keeps the zone in which it was read.
_OF_READING = re.compile(r"compatibility|session_timezone|date_time_overflow|input_format_|cast_(?!string_to_)")


def is_function_setting(name: str) -> bool:
    return bool(_OF_FUNCTIONS.match(name))


def function_settings(settings: Iterable[tuple[str, str]]) -> Settings:
    """Return the settings of an INSERT that its defaults and constraints see."""
    return tuple(each for each in settings if each[0] == "compatibility" or is_function_setting(each[0]))


def may_change_input(settings: Settings) -> bool:
    """Return whether these settings could change rows that the engine reads from Arrow."""
    return any(_OF_READING.match(name) for name, _ in settings)


def needs_engine(settings: Settings) -> bool:
    """Return whether the Arrow evaluator could give another result than the engine under these settings."""
    return any(_OF_ARROW_FUNCTIONS.match(name) for name, _ in settings)

"""Explain why columns that look like numbers or dates are strings: one warning for each cause."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping

from clickhouse_sim.formats.column_names import named_columns, quoted_list
from clickhouse_sim.formats.separators import SEPARATOR_ADVICE
from replica.protocol.quoting import abbreviated

_USUAL_NULL_TEXTS = ("na", "n/a", "#n/a", "null", "none", "-", "?")
_CAUSES = {  # the first pattern that matches the value applies
    r"\d\d?([-/. ])(\d\d?|[A-Za-z]{3,9})\1\d\d(\d\d)?([ T].*)?": (
        "Dates must start with the year, because other forms can be ambiguous. Write them as YYYY-MM-DD."
    ),
    r"\W*(\d[\d.'\s]*,\d[\d,.]*|[1-9]\d{0,2}([.'\s]\d{3})+)\W*": (
        f"A comma or point in this file may separate decimals or thousands. {SEPARATOR_ADVICE}"
    ),
    r"-?(?!0\d)[\d.]{17,}": (
        "A Float64 would lose digits. For a Decimal or Int128, first create the table with chsim sql."
    ),
}
_OTHER_CAUSE = "No other type holds every value unchanged. To choose one, first create the table with chsim sql."


def string_warnings(misfits: Mapping[str, str], *, has_null_option: bool) -> Iterator[str]:
    """Yield the warnings, given the value that forced String on each column."""
    by_cause: defaultdict[str, list[str]] = defaultdict(list)
    for name, text in misfits.items():
        if has_null_option and text.lower() in _USUAL_NULL_TEXTS:
            cause = f"If that is a missing value, use --null {text!r}."
        else:
            matching = (cause for pattern, cause in _CAUSES.items() if re.fullmatch(pattern, text))
            cause = next(matching, _OTHER_CAUSE)
        by_cause[cause].append(name)
    for cause, names in by_cause.items():
        values = list(dict.fromkeys(abbreviated(misfits[name], 40) for name in names))
        yield f"Chose String for {named_columns(names)}, because of {quoted_list(values)}. {cause}"

"""Find the rows and expressions of the Values format, so that they can be checked before the engine runs them."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from clickhouse_sim.formats.batch import Batch
from clickhouse_sim.formats.ranges import is_random
from replica.api.errors import AccessDenied, SqlSyntaxError, UnknownTable
from replica.definition.sql_engine.guard import check_access
from replica.definition.sql_engine.syntax import parse_expressions
from replica.protocol.plurals import counted
from replica.protocol.quoting import abbreviated

_STRING = rb"'(?>[^'\\]++|\\.)*+'"
_LITERALS = re.compile(
    rb"(?>[\s\d.,:;+()\[\]{}e]++|" + _STRING + rb"|-(?!-)|null|true|false|inf|nan|default)*+", re.I | re.S
)
_TOKEN = re.compile(
    rb"(?P<comment>(?:--|//|#)[^\n]*|/\*.*?\*/)|" + _STRING + rb'|"(?>[^"\\]++|\\.)*+"|`(?>[^`\\]++|\\.)*+`'
    rb"|\xe2\x80\x98.*?\xe2\x80\x99|\xe2\x80\x9c.*?\xe2\x80\x9d|(?P<tag>\$\w*\$).*?(?P=tag)|[\w$]+|\s+"
    rb"|(?P<open>[(\[{])|(?P<close>[)\]}])|(?P<unclosed>['\"`]|/\*|\xe2\x80[\x98\x9c])|.",
    re.S,
)
_LONG_INTEGER = re.compile(_STRING + rb"|(?<![^\[(,])\s*(-?\d{19,})\s*(?![^\]),])", re.S)
_IDENTIFIER_PARAMETER = re.compile(rb":\W*Identifier\W*\}")
_READS_TABLE = re.compile(rb"select|from|(global)?(not)?(null)?in(IgnoreSet)?|(dict|joinGet|hasColumnIn)\w*", re.I)
_EXPRESSIONS_PER_CALL = 200


@dataclass(frozen=True)
class ValueRows(Batch):
    """`rows` are those of `split_values`, for the columns `names`."""

    names: Sequence[str]

    def data(self) -> bytes:
        return checked_values(join_values(self.rows))

    def with_long_integers_quoted(self) -> ValueRows:
        """On its way to a String, an integer of more than 64 bits would be rounded to a float."""

        def quoted(value: bytes) -> bytes:
            if len(value) < 19 or b"{" in value or not _LITERALS.fullmatch(value):
                return value
            return _LONG_INTEGER.sub(lambda found: b"'%b'" % found[1] if found[1] else found[0], value)

        return replace(self, rows=[list(map(quoted, row)) for row in self.rows])

    def without_random_values(self) -> ValueRows:
        rows = [[b"NULL" if is_random(value.decode("latin-1")) else value for value in row] for row in self.rows]
        return replace(self, rows=rows)

    def cells(self) -> Iterator[tuple[str, str, Batch]]:
        row, names = self.rows[0], self.names
        if len(row) != len(names):
            raise SqlSyntaxError(
                f" has {counted(len(row), 'value')} for {counted(len(names), 'column')} ({', '.join(names)})."
            )
        for name, value in zip(names, row, strict=True):
            text = value[1:-1] if re.fullmatch(_STRING, value) else value
            yield name, text.decode("utf-8", "replace"), ValueRows(self.format, [[value]], [name])


def checked_values(data: bytes) -> bytes:
    """Return the same rows without comments. Raises AccessDenied for external resources, and SqlSyntaxError."""
    if _LITERALS.fullmatch(data):
        return data
    checked, distinct = bytearray(), dict[bytes, None]()
    for row in split_values(data):  # one at a time, since a list of rows takes many times their size
        if checked:
            checked += b","
        checked += join_values([row])
        distinct.update((value, None) for value in row if not _LITERALS.fullmatch(value))
    expressions = list(distinct)
    for start in range(0, len(expressions), _EXPRESSIONS_PER_CALL):
        text = join_values([[each] for each in expressions[start : start + _EXPRESSIONS_PER_CALL]])
        if _IDENTIFIER_PARAMETER.search(text):  # it could name a function
            raise AccessDenied("Identifier parameters are not allowed in VALUES: write the name in the statement")
        for expression in parse_expressions(text.decode("utf-8", "surrogateescape")):
            check_access(expression)
    return bytes(checked)


def refuse_table_reads(data: bytes) -> None:
    """Raise UnknownTable if a value may read a table or a dictionary."""
    if not _LITERALS.fullmatch(data):
        for token in _TOKEN.finditer(data):
            if _READS_TABLE.fullmatch(token[0].strip(b'`"')):
                raise UnknownTable("A table or dictionary cannot be read in VALUES: use INSERT … SELECT")


def join_values(rows: Sequence[Sequence[bytes]]) -> bytes:
    return b",".join(b"(%b)" % b",".join(row) for row in rows)


def split_values(data: bytes) -> Iterator[list[bytes]]:
    """Yield the text of each row's values. Raises SqlSyntaxError."""
    depth, number, value = 0, 1, bytearray()
    row: list[bytes] = []
    for token in _TOKEN.finditer(data.removeprefix(b"\xef\xbb\xbf")):  # ClickHouse skips this mark in a request
        text = b" " if token["comment"] else token[0]
        if depth == 0:
            if text.strip() not in (b"", b"(", b",", b";"):
                found = abbreviated(text.decode("utf-8", "replace"))
                raise SqlSyntaxError(f"Row {number}: expected a row of values in parentheses, found {found!r}")
        elif token["unclosed"] or (depth == 1 and text in (b"]", b"}")):
            break
        elif depth > 1 or text not in (b",", b")"):
            value += text
        else:
            if value.strip() or text == b",":
                row.append(bytes(value.strip()))
            value.clear()
            if text == b")":
                yield row
                row, number = [], number + 1
        depth += bool(token["open"]) - bool(token["close"])
    if depth:
        raise SqlSyntaxError(f"Row {number} ends before its quotes and parentheses are closed")

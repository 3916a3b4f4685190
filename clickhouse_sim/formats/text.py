"""Decode the text files of users. A byte order mark names the encoding; without one, text is UTF-8."""

from __future__ import annotations

import codecs
from collections.abc import Iterable, Iterator
from typing import BinaryIO

import webencodings

from clickhouse_sim.formats.chunked_file import arriving_chunks, as_file
from replica.api.errors import CannotParseText

_SAVE_AS_UTF8 = "Save it as UTF-8"


class UndecodableText(CannotParseText):
    """The bytes of a file are not valid in its encoding."""


def decoded(
    chunks: Iterable[bytes], encoding: str = "utf-8", errors: str = "strict", advice: str = _SAVE_AS_UTF8
) -> Iterator[str]:
    """Yield the text of each chunk, without the byte order mark. Raises UndecodableText, which ends with `advice`.

    `encoding` is a Python codec, and applies if there is no mark. `errors` is as in `bytes.decode`.
    """
    decoder = webencodings.IncrementalDecoder(webencodings.Encoding(encoding, codecs.lookup(encoding)), errors)
    line = 1
    try:
        for chunk in chunks:
            text = decoder.decode(chunk)
            line += text.count("\n")
            yield text
        yield decoder.decode(b"", final=True)
    except UnicodeError as problem:
        if isinstance(problem, UnicodeDecodeError):
            line += problem.object.count(b"\n", 0, problem.start)
        raise UndecodableText(f"line {line} is not {decoder.encoding.name.upper()} text. {advice}") from None


def text_of(data: bytes, errors: str = "strict") -> str:
    """Return the text of a whole file. Raises UndecodableText."""
    return "".join(decoded([data], errors=errors))


def as_utf8(
    source: BinaryIO, encoding: str = "utf-8", errors: str = "strict", advice: str = _SAVE_AS_UTF8
) -> BinaryIO:
    """Return a stream of the text in UTF-8. The arguments are those of `decoded`, and reads raise as it does."""
    texts = decoded(arriving_chunks(source), encoding, errors, advice)
    return as_file(text.encode("utf-8", "surrogateescape") for text in texts)

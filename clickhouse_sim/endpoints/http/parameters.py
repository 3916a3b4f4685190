"""The parameters of a request, from its URL, its X-ClickHouse headers and a multipart form."""

from __future__ import annotations

import base64
import re
from contextlib import suppress
from urllib.parse import parse_qsl

from aiohttp import BodyPartReader, web
from aiohttp.http import HttpProcessingError

from clickhouse_sim.access.credentials import DEFAULT_USER, Credentials
from clickhouse_sim.sql.session.temporary.external import ExternalTable
from clickhouse_sim.sql.text.lexer import tokens
from replica.api.errors import (
    AuthenticationFailed,
    BadArguments,
    ClickHouseError,
    UnknownSetting,
)

MAX_FORM_BYTES = 2**24
_MAX_FORM_FIELDS = 100_000
_PREFIX = "param_"
_OVERRIDING_HEADERS = {"database": "X-ClickHouse-Database", "default_format": "X-ClickHouse-Format"}
_NOT_SETTINGS = frozenset(
    (
        *("query", "user", "password", "quota_key", "role", "stacktrace", "compress", "decompress", "buffer_size"),
        *("wait_end_of_query", "session_id", "session_timeout", "session_check", "close_session"),
        *("client_protocol_version", "query_id", "", *_OVERRIDING_HEADERS),
    )
)


class Parameters:
    """Bytes that are not UTF-8 are kept as lone surrogates."""

    def __init__(self, request: web.BaseRequest) -> None:
        self._request = request
        self._files: dict[str, bytes] = {}
        self._values = {"query_id": request.headers.get("X-ClickHouse-Query-Id", "")}
        given = parse_qsl(request.rel_url.raw_query_string, True, errors="surrogateescape")
        self._values.update(given)
        # Of a repeated name, the last value counts for a setting and the first for anything else.
        self._values.update(
            pair for pair in reversed(given) if pair[0] in _NOT_SETTINGS or pair[0].startswith(_PREFIX)
        )

    def text(self, name: str) -> str:
        value = self._values.get(name, "")
        return self._request.headers.get(_OVERRIDING_HEADERS[name], value) if name in _OVERRIDING_HEADERS else value

    def flag(self, name: str, default: bool = False) -> bool:
        value = self.text(name).lower()
        return value == "true" if value in ("true", "false") else bool(self.number(name, default))

    def number(self, name: str, default: int = 0, error: type[ClickHouseError] = BadArguments) -> int:
        if (value := self.text(name)) and not re.fullmatch(r"[0-9]{1,20}", value):
            raise error(f"The parameter {name} must be a non-negative integer")
        return int(value or default)

    @property
    def settings(self) -> dict[str, str]:
        """Raises UnknownSetting, without the name, for one such as `password%3D…`."""
        others = _NOT_SETTINGS | {f"{file}_{key}" for file in self._files for key in ("structure", "types", "format")}
        names = [name for name in self._values if name not in others and not name.startswith(_PREFIX)]
        if not all(name.isascii() and name.isidentifier() for name in names):
            raise UnknownSetting("The URL has a malformed parameter name: write name=value and encode only the value")
        return {name: self._values[name] for name in names}

    @property
    def substitutions(self) -> dict[str, str]:
        return {n.removeprefix(_PREFIX): value for n, value in self._values.items() if n.startswith(_PREFIX)}

    def external_tables(self) -> list[ExternalTable]:
        """Return the files of the form. Raises BadArguments."""
        tables = []
        for name, data in self._files.items():
            structure = self.text(f"{name}_structure") or _numbered(self.text(f"{name}_types"))
            if not structure:
                raise BadArguments(f"External table {name} needs the parameter {name}_structure or {name}_types")
            tables.append(ExternalTable(name, structure, data, self.text(f"{name}_format") or "TabSeparated"))
        return tables

    def credentials(self) -> Credentials:
        """Raises AuthenticationFailed if they are malformed or given in more than one way."""
        headers = self._request.headers
        authorization = headers.get("Authorization", "never")  # `never` asks for no password prompt in a browser
        ways = (
            (headers.get("X-ClickHouse-User", ""), headers.get("X-ClickHouse-Key", "")),
            (self.text("user"), self.text("password")),
            ("", "") if authorization == "never" else _basic(authorization),
        )
        (user, password), *others = list(filter(any, ways)) or [("", "")]
        if others:
            raise AuthenticationFailed(
                "Invalid authentication: use only one of the Authorization header, X-ClickHouse-User and the URL"
            )
        return Credentials(user or DEFAULT_USER, password)

    async def read_form(self) -> None:
        """Add the fields and files of a multipart body. Raises BadArguments."""
        size = 0
        try:
            async for part in await self._request.multipart():
                if not isinstance(part, BodyPartReader):
                    raise BadArguments("A form cannot contain another form")
                name, value = part.name or "", await part.read()
                if (size := size + len(name) + len(value)) > MAX_FORM_BYTES or len(self._values) + len(
                    self._files
                ) > _MAX_FORM_FIELDS:
                    raise BadArguments(f"A form may have {MAX_FORM_BYTES:,} bytes and {_MAX_FORM_FIELDS:,} fields")
                if part.filename:
                    if (name := name or "_data") in self._files:
                        raise BadArguments(f"Two external tables are named {name}: rename one")
                    self._files[name] = bytes(value)
                    continue
                earlier = self.text(name) if name == "query" else ""
                self._values[name] = earlier + value.decode(errors="surrogateescape")
        except (ValueError, HttpProcessingError, web.RequestPayloadError, web.HTTPRequestEntityTooLarge):
            raise BadArguments(  # without aiohttp's text, which quotes headers
                f"Cannot read the multipart form: check its boundary, and the limit of {MAX_FORM_BYTES:,} bytes"
            ) from None


def _numbered(types: str) -> str:
    """Return the structure for a list of types, whose columns are named _1, _2, …"""
    found, depth = [""], 0
    for word in (token[0] for token in tokens(types)):
        depth += (word == "(") - (word == ")")
        if (word, depth) == (",", 0):
            found.append("")
        else:
            found[-1] += f" {word}"
    return ", ".join(f"_{number}{each}" for number, each in enumerate(found, start=1) if each)


def _basic(authorization: str) -> tuple[str, str]:
    scheme, _, token = authorization.partition(" ")
    if scheme.lower() == "basic":
        with suppress(ValueError):
            user, _, password = base64.b64decode(token).decode().partition(":")
            return user, password
    raise AuthenticationFailed("Invalid authentication: the Authorization header must hold Basic credentials")

"""Errors as ClickHouse reports them over HTTP (`exceptionCodeToHTTPStatus.cpp`)."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus

from aiohttp import web

from replica.api.errors import ClickHouseError
from replica.api.fault_points import ProxyError
from replica.definition.metadata.releases import MARKED_HTTP_ERRORS, TAGGED_HTTP_ERRORS, is_before

PLAIN_TEXT = "text/plain; charset=UTF-8"

_NAMES_BY_STATUS = {
    400: """
        BAD_ARGUMENTS CANNOT_COMPILE_REGEXP CANNOT_PARSE_DATE CANNOT_PARSE_DATETIME
        CANNOT_PARSE_DOMAIN_VALUE_FROM_STRING CANNOT_PARSE_ESCAPE_SEQUENCE CANNOT_PARSE_INPUT_ASSERTION_FAILED
        CANNOT_PARSE_IPV4 CANNOT_PARSE_IPV6 CANNOT_PARSE_NUMBER CANNOT_PARSE_QUOTED_STRING CANNOT_PARSE_TEXT
        CANNOT_PARSE_UUID DUPLICATE_COLUMN ILLEGAL_COLUMN INCORRECT_DATA SYNTAX_ERROR THERE_IS_NO_COLUMN TOO_BIG_AST
        TOO_DEEP_AST TYPE_MISMATCH UNEXPECTED_AST_STRUCTURE UNKNOWN_ELEMENT_IN_AST UNKNOWN_TYPE_OF_AST_NODE
        VALUE_IS_OUT_OF_RANGE_OF_DATA_TYPE
    """,
    401: "REQUIRED_PASSWORD",
    403: "AUTHENTICATION_FAILED",
    404: """
        UNKNOWN_AGGREGATE_FUNCTION UNKNOWN_DATABASE UNKNOWN_DATABASE_ENGINE UNKNOWN_DIRECTION_OF_SORTING
        UNKNOWN_FORMAT UNKNOWN_FUNCTION UNKNOWN_IDENTIFIER UNKNOWN_SETTING UNKNOWN_STORAGE UNKNOWN_TABLE UNKNOWN_TYPE
        UNKNOWN_TYPE_OF_QUERY
    """,
    408: "TIMEOUT_EXCEEDED",
    411: "HTTP_LENGTH_REQUIRED",
    413: "QUERY_IS_TOO_LARGE",
    501: "NOT_IMPLEMENTED",
    503: "CANNOT_OPEN_FILE CANNOT_SCHEDULE_TASK SOCKET_TIMEOUT",
}
_STATUS = {name: status for status, names in _NAMES_BY_STATUS.items() for name in names.split()}
_MAX_TRAILER_MESSAGE = 15_000  # clients look for the trailer in the last 16 KiB


def error_response(error: ClickHouseError, headers: Mapping[str, str], status: int = 0) -> web.Response:
    response = web.Response(status=status or _STATUS.get(error.name, 500), body=_text(error), headers=headers)
    response.headers.update({"Content-Type": PLAIN_TEXT, "X-ClickHouse-Exception-Code": str(error.code)})
    if response.status == web.HTTPUnauthorized.status_code:
        response.headers["WWW-Authenticate"] = 'Basic realm="ClickHouse server HTTP API"'
    return response


def late_error_response(error: ClickHouseError, headers: Mapping[str, str], tag: str, release: str) -> web.Response:
    """Return the response to an error that follows progress headers (`WriteBufferFromHTTPServerResponse.cpp`).

    The body is complete in every release, as it is behind a proxy that speaks HTTP/1.0 to the server.
    """
    response = error_response(error, headers, HTTPStatus.OK)
    response.body = error_trailer(error, tag, release)
    response.headers["X-ClickHouse-Progress"] = '{"read_rows":"0","read_bytes":"0"}'
    return response


def proxy_response(error: ProxyError) -> web.Response:
    title = f"{error.status} {HTTPStatus(error.status).phrase}"
    page = f"<html><head><title>{title}</title></head><body><h1>{title}</h1></body></html>\n"
    return web.Response(status=error.status, text=page, content_type="text/html")


def error_trailer(error: ClickHouseError, tag: str, release: str) -> bytes:
    """Return the end of a body whose status is already sent. `tag` is its X-ClickHouse-Exception-Tag."""
    text, mark = _text(error, _MAX_TRAILER_MESSAGE), tag.encode()
    if is_before(release, MARKED_HTTP_ERRORS):
        return text
    if is_before(release, TAGGED_HTTP_ERRORS):
        return b"__exception__\r\n" + text
    return b"\r\n__exception__\r\n%s\r\n%s%d %s\r\n__exception__\r\n" % (mark, text, len(text), mark)


def _text(error: ClickHouseError, limit: int | None = None) -> bytes:
    message = error.message.removesuffix(".").encode(errors="backslashreplace")[:limit]
    return b"Code: %d. DB::Exception: %s. (%s)\n" % (error.code, message, error.name.encode())

"""Decide from its headers whether an HTTP request may be served. Independent of the HTTP framework.

A web page can make a browser send requests to a local port, either across origins or by pointing its own DNS name
at that port (DNS rebinding). The origin check stops the first and the Host check the second.
See docs/reference/security.md.
"""

from __future__ import annotations

import ipaddress
import os
import re
import socket
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from clickhouse_sim.access.secret import SECRET_VARIABLE, is_authorized, is_loopback, secret_from

HOSTS_VARIABLE = "CHSIM_ALLOWED_HOSTS"

_BROWSER_HEADERS = ("origin", "referer", "sec-fetch-site")
_HOST = re.compile(r"(\[[0-9a-f:.]+\]|[a-z0-9_.-]+)(?::[0-9]*)?")


@dataclass(frozen=True, slots=True)
class Refusal:
    """The response to a rejected request. The listener formats `code` and `message` as its other errors."""

    status: int
    code: str
    message: str
    headers: tuple[tuple[str, str], ...] = ()


_UNAUTHORIZED = Refusal(
    401,
    "ERR_UNAUTHORIZED",
    f"The shared secret is missing or wrong. Set {SECRET_VARIABLE} to the server's value, "
    "or send the header `Authorization: Bearer <secret>`.",
    (("WWW-Authenticate", "Bearer"),),
)
_CROSS_ORIGIN = Refusal(
    403, "ERR_FORBIDDEN", "Requests from web pages of another origin are not allowed. Use a client such as curl."
)
_UNKNOWN_HOST = Refusal(
    403,
    "ERR_FORBIDDEN",
    f"The Host header does not name this server. Connect by IP address, or add the name to {HOSTS_VARIABLE} "
    "on the server.",
)


class HttpGuard:
    """The access rules of one listener, configured by `CHSIM_SECRET` and `CHSIM_ALLOWED_HOSTS`.

    `content_type` is the media type that a browser must declare for a request body; None allows any. Other clients
    are exempt because `curl -d` and urllib label every body as a form. Raises InvalidSecret.
    """

    def __init__(
        self, listen_host: str, *, content_type: str | None = None, environment: Mapping[str, str] = os.environ
    ) -> None:
        self.secret = secret_from(environment)
        self._content_type = content_type
        allowed = environment.get(HOSTS_VARIABLE, "").replace(",", " ").split()
        self._names = {_host_name(name) for name in ("localhost", socket.gethostname(), listen_host, *allowed)}
        # A server on a network cannot know all the names under which clients reach it, unless they are listed.
        self._knows_all_names = is_loopback(listen_host) or bool(allowed)

    def check(self, method: str, headers: Iterable[tuple[str, str]]) -> Refusal | None:
        """Return the reason to reject a request, or None if it may be served."""
        fields = _combined(headers)
        from_browser = any(name in fields for name in _BROWSER_HEADERS)
        if _is_cross_origin(fields):
            return _CROSS_ORIGIN
        if self.secret is not None:
            # A rebinding page does not have the secret, so the Host header no longer matters.
            if not is_authorized(fields.get("authorization"), self.secret):
                return _UNAUTHORIZED
        elif (from_browser or self._knows_all_names) and "host" in fields and not self._is_own(fields["host"]):
            return _UNKNOWN_HOST
        declared = fields.get("content-type", "").partition(";")[0].strip().lower()
        if from_browser and method not in ("GET", "HEAD") and self._content_type not in (None, declared):
            return Refusal(415, "ERR_CONTENT_TYPE", f"Send the header `Content-Type: {self._content_type}`.")
        return None

    def _is_own(self, host: str) -> bool:
        name = _host_name(host)
        if name is None:
            return False
        try:
            ipaddress.ip_address(name)
        except ValueError:
            return name in self._names or name.endswith(".localhost")
        return True  # an address cannot be rebound


def _combined(headers: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Join repeated headers with commas, so that a second value cannot hide the first."""
    values: dict[str, list[str]] = {}
    for name, value in headers:
        values.setdefault(name.lower(), []).append(value.strip())
    return {name: ", ".join(each) for name, each in values.items()}


def _is_cross_origin(fields: Mapping[str, str]) -> bool:
    # A GET made by an image or a link has Sec-Fetch-Site but no Origin.
    if fields.get("sec-fetch-site", "none") not in ("none", "same-origin"):
        return True
    host = fields.get("host", "").lower()
    return "origin" in fields and fields["origin"].lower() not in (f"http://{host}", f"https://{host}")


def _host_name(host: str) -> str | None:
    found = _HOST.fullmatch(host.lower())
    return found[1].strip("[]").removesuffix(".") if found else None

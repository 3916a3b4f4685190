"""The shared secret: read from `CHSIM_SECRET` and sent as `Authorization: Bearer <secret>`."""

from __future__ import annotations

import hmac
import ipaddress
import os
import re
from collections.abc import Mapping

SECRET_VARIABLE = "CHSIM_SECRET"


class InvalidSecret(ValueError):
    """The secret cannot be sent in a header. The message does not contain it."""


def secret_from(environment: Mapping[str, str] = os.environ) -> str | None:
    """Return the configured secret, or None if the variable is unset or empty. Raises InvalidSecret."""
    secret = environment.get(SECRET_VARIABLE)
    return _validated(secret) if secret else None


def bearer(secret: str) -> str:
    """Return the `Authorization` header value for a secret. Raises InvalidSecret."""
    return f"Bearer {_validated(secret)}"


def is_authorized(authorization: str | None, secret: str) -> bool:
    """Check an `Authorization` header value against the secret in constant time."""
    scheme, _, token = (authorization or "").partition(" ")
    return scheme.lower() == "bearer" and token.isascii() and hmac.compare_digest(token.strip(), secret)


def is_loopback(host: str) -> bool:
    """Check whether a listen host is `localhost` or a loopback address. Names are not resolved."""
    try:
        return ipaddress.ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host.lower() == "localhost"


def exposure_warning(service: str, host: str, secret: str | None) -> str | None:
    """Return a warning if `service` ("The broker") listens on a non-loopback host without a secret."""
    if secret is not None or is_loopback(host):
        return None
    return (
        f"{service} listens on {host or 'all interfaces'} without authentication: any client that can reach it can "
        f"read and write its data. Set {SECRET_VARIABLE} for the server and its clients, or listen on 127.0.0.1."
    )


def _validated(secret: str) -> str:
    if not re.fullmatch(r"[!-~]{1,1024}", secret):
        raise InvalidSecret(
            f"{SECRET_VARIABLE} must be 1 to 1,024 printable ASCII characters without spaces. "
            "Generate one with `openssl rand -hex 32`."
        )
    return secret

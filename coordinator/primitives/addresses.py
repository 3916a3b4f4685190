"""Parse and write HOST:PORT."""

from __future__ import annotations

from typing import NamedTuple


class Address(NamedTuple):
    host: str
    port: int


def split_address(text: str) -> Address:
    """Return the host, without the brackets of IPv6, and the port. Raises ValueError unless both are there."""
    host, _, port = text.rpartition(":")
    if not host or not port.isdecimal() or int(port) > 65535:
        raise ValueError(f"{text!r} is not host:port, as in 127.0.0.1:2181")
    return Address(host.strip("[]"), int(port))


def join_address(host: str, port: int) -> str:
    """Return `host:port`, with an IPv6 host in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"

"""Split the value of `--source` into its hosts and ports and its suffix, without looking up a name."""

from __future__ import annotations

import re
from collections.abc import Iterator
from enum import StrEnum

from clickhouse_sim.verify.options.errors import BadOptions

_DEFAULT_PORTS = {
    "amqp": 5672,
    "amqps": 5671,
    "http": 80,
    "https": 443,
    "kafka": 9092,
    "mongodb": 27017,
    "mqtt": 1883,
    "mqtts": 8883,
    "mysql": 3306,
    "nats": 4222,
    "postgres": 5432,
    "postgresql": 5432,
    "redis": 6379,
    "rediss": 6379,
    "ws": 80,
    "wss": 443,
}


# It does not repeat the value, which may hold a password.
SYNTAX = (
    "--source takes HOST:PORT, HOST:*, a local port, a socket's path, a URL or a '$VARIABLE' that holds one, "
    "and then any of =off, =refuse and =tcp. Examples: db:5432, 9090=off"
)


class Treatment(StrEnum):
    """The suffix of a `--source`."""

    FAULT = ""
    TCP = "=tcp"  # faulted, and the user states that it is not HTTP
    OFF = "=off"
    REFUSE = "=refuse"

    @property
    def is_faulted(self) -> bool:
        return self in (Treatment.FAULT, Treatment.TCP)


def without_url(text: str) -> str:
    """Return a `--source` with only the hosts and ports of a URL, which a report may show."""
    target, treatment = without_suffix(text)
    return ",".join(names_in(target)) + treatment if "://" in target else text


def without_suffix(text: str) -> tuple[str, Treatment]:
    text = text.strip()
    treatment = next((each for each in Treatment if each and text.endswith(each)), Treatment.FAULT)
    return text.removesuffix(treatment), treatment


def names_in(target: str) -> Iterator[str]:
    """Yield each HOST:PORT or path. Clients of Kafka, NATS and MongoDB take lists with commas."""
    if target.startswith(("/", "@")):
        yield target
    elif "://" not in target:
        yield from map(str.strip, target.split(","))
    else:
        for url in re.split(r",\s*(?=[\w+]+://)", target):
            scheme, _, rest = url.partition("://")
            protocols = re.split(r"[:+]", scheme.lower())  # as in jdbc:postgresql and postgresql+psycopg
            if "unix" in protocols:
                yield rest.partition("?")[0].rpartition("@")[2]
                continue
            port = next((_DEFAULT_PORTS[name] for name in protocols if name in _DEFAULT_PORTS), "")
            authority, *others = re.split(r"[/?#]", rest, maxsplit=1)
            if "@" not in authority and "@" in "".join(others).partition("?")[0]:
                raise BadOptions(SYNTAX)  # a password with a slash would be taken for the address
            for host in authority.rpartition("@")[2].split(","):
                yield host if re.search(r":[^\]]*$", host) or not host else f"{host}:{port}"

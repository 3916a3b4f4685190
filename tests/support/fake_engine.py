"""A Docker engine in memory, as far as it is asked: it makes, finds, starts and removes, and runs nothing."""

from __future__ import annotations

from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

import docker


def refusal(status: int, explanation: str) -> docker.errors.APIError:
    return docker.errors.APIError("refused", SimpleNamespace(status_code=status, reason="", url=""), explanation)


class Thing:
    """A container, a network or a volume."""

    def __init__(self, kind: Kind, name: str, labels: Mapping[str, str]) -> None:
        self.name = name
        self.id = f"{name}-{len(kind.things)}"
        self.labels = labels
        self._kind = kind

    containers = ()
    """Of others, in a network."""

    def reload(self) -> None:
        pass

    def remove(self, **_: object) -> None:
        self._kind.things.remove(self)


class Container(Thing):
    status = "created"
    attrs: Mapping[str, Any] = {"State": {"Pid": 7, "Health": {"Status": "healthy"}}}
    ports: Mapping[str, Any] = {}

    def start(self) -> None:
        if self.name in self._kind.without_space:
            raise refusal(500, "no space left on device")
        self.status = "running"

    def kill(self, _: str = "SIGKILL") -> None:
        if self.name in self._kind.ending:
            raise refusal(409, "is not running")

    def stop(self, **_: object) -> None:
        self.status = "exited"


class Kind:
    """What the engine has of one kind. Containers named in `without_space` do not start, and those in `ending` end
    just before they are signalled."""

    def __init__(self, make: type[Thing]) -> None:
        self.things: list[Thing] = []
        self.made = 0
        self.without_space: set[str] = set()
        self.ending: set[str] = set()
        self._make = make

    def create(self, *words: object, name: str = "", labels: Mapping[str, str] | None = None, **_: object) -> Thing:
        made = self._make(self, name or str(words[0]), labels or {})
        self.things.append(made)
        self.made += 1
        return made

    def list(self, filters: Mapping[str, list[str]], **_: object) -> list[Thing]:
        wanted = {tuple(label.split("=", 1)) for label in filters.get("label", ())}
        parts = filters.get("name", ())
        return [
            each
            for each in self.things
            if wanted <= set(each.labels.items()) and all(part in each.name for part in parts)
        ]

    @property
    def names(self) -> list[str]:
        return [each.name for each in self.things]


class Volumes(Kind):
    """As of the real engine: a name that is taken gives the volume that has it."""

    def create(self, *words: object, name: str = "", labels: Mapping[str, str] | None = None, **_: object) -> Thing:
        wanted = name or str(words[0])
        found = (each for each in self.things if each.name == wanted)
        return next(found, None) or super().create(name=wanted, labels=labels)


class FakeEngine:
    def __init__(self) -> None:
        self.images: Any = SimpleNamespace(get=lambda name: None)
        self.api = SimpleNamespace(create_endpoint_config=lambda **_: None)
        self.containers, self.networks, self.volumes = Kind(Container), Kind(Thing), Volumes(Thing)

    def ping(self) -> None: ...

    @property
    def kinds(self) -> dict[str, Kind]:
        return {"container": self.containers, "network": self.networks, "volume": self.volumes}

    @property
    def names(self) -> list[str]:
        return [name for kind in self.kinds.values() for name in kind.names]

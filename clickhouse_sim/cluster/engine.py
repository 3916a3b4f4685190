"""The container engine, through the docker SDK: the one place that knows what the SDK raises."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import docker
import requests

from clickhouse_sim.cluster.container_plan import Image
from clickhouse_sim.cluster.errors import ClusterError, ClusterUnreachable

_ANSWER_SECONDS = 60
_CONFLICT = 409
_DENIED = "Permission denied"


def connect() -> Any:
    """Connect to DOCKER_HOST, else to the current Docker context's engine. Raises ClusterUnreachable."""
    try:
        client = docker.from_env(timeout=_ANSWER_SECONDS)
        client.ping()
    except (docker.errors.DockerException, requests.RequestException) as problem:
        reason = _in_short(problem)
        if reason == _DENIED:
            raise ClusterUnreachable(
                "permission denied by the Docker engine: join the group of its socket (usually docker) and log in "
                "again, or set DOCKER_HOST to another engine; omit --backend docker to run local processes"
            ) from None
        raise ClusterUnreachable(
            f"cannot reach a Docker engine ({reason}): start one or set DOCKER_HOST; omit --backend docker to run "
            "local processes"
        ) from None
    except Exception as problem:
        if type(problem) is Exception:  # the SDK has no class for a damaged context file
            raise ClusterUnreachable(f"{problem}: recreate the Docker context, or set DOCKER_HOST") from None
        raise
    return client


def require_image(client: Any, image: Image) -> None:
    """Raises ClusterUnreachable when the engine does not have it; it is never pulled unasked."""
    try:
        client.images.get(image.name)
    except docker.errors.ImageNotFound:
        raise ClusterUnreachable(
            f"the Docker engine has no image {image.name}, so nothing was started: get it with "
            f"{image.how_to_get.format(image.name)}, or set {image.variable}"
        ) from None


@contextmanager
def if_it_still_runs() -> Iterator[None]:
    """Pass over the engine's refusal to signal a container that has ended meanwhile."""
    try:
        yield
    except docker.errors.APIError as problem:
        if problem.status_code != _CONFLICT:
            raise


@contextmanager
def told_as_cluster_errors() -> Iterator[None]:
    """Raises ClusterError for what the engine refuses, ClusterUnreachable when it no longer answers."""
    try:
        yield
    except docker.errors.APIError as problem:
        raise ClusterError(f"the Docker engine rejected the request: {problem.explanation or problem}") from None
    except docker.errors.DockerException as problem:
        raise ClusterError(f"the Docker engine: {_in_short(problem)}") from None
    except requests.RequestException as problem:
        raise ClusterUnreachable(f"the Docker engine stopped responding ({_in_short(problem)})") from None


def _in_short(problem: Exception) -> str:
    """The SDK wraps errors in errors; the innermost says it."""
    text = str(problem)
    for reason in (
        "No such file or directory",
        "Connection refused",
        _DENIED,
        "Name or service not known",
    ):
        if reason in text:
            return reason
    return text

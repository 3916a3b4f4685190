"""Keep a replica from being started with another secret than the rest of its cluster.

Without the secret it would serve the cluster's data unprotected, and with a wrong one it could not fetch parts.
"""

from __future__ import annotations

import hashlib
import os

from clickhouse_sim.access.secret import SECRET_VARIABLE, secret_from
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.folder import ClusterFolder

_FILE = "secret.hash"
_SALT_BYTES = 16
_ROUNDS = 100_000


def record_secret(folder: ClusterFolder) -> None:
    """Store a salted hash of the current secret, or remove the hash if there is no secret."""
    path = folder.root / _FILE
    if hashed := _hash_of_secret(os.urandom(_SALT_BYTES)):
        path.touch(mode=0o600)
        path.write_bytes(hashed)
    else:
        path.unlink(missing_ok=True)


def require_recorded_secret(folder: ClusterFolder) -> None:
    """Raise ClusterError unless the current secret is the recorded one."""
    path = folder.root / _FILE
    recorded = path.read_bytes() if path.exists() else b""
    if _hash_of_secret(recorded[:_SALT_BYTES]) != recorded:
        remedy = "Set it to that value" if recorded else "Unset it"
        raise ClusterError(
            f"{SECRET_VARIABLE} differs from its value at chsim up. {remedy}, "
            "or change it for the whole cluster with: chsim down; chsim up"
        )


def _hash_of_secret(salt: bytes) -> bytes:
    secret = secret_from()
    return b"" if secret is None else salt + hashlib.pbkdf2_hmac("sha256", secret.encode(), salt, _ROUNDS)

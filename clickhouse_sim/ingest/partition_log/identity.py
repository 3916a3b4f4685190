"""Message keys: the transaction id's text within a request, and its hash everywhere else."""

from __future__ import annotations

import xxhash

HASH_BYTES = 16
_SEPARATOR = "\x1f"


def request_key(queue: str, partition: str, transaction_id: str) -> str:
    """Return an item's key. It is unambiguous because names cannot contain control characters."""
    return _SEPARATOR.join((queue, partition, transaction_id))


def hash_of(transaction_id: str) -> bytes:
    """Return the xxh3_128 of a transaction id. Lone surrogates, which JSON allows, are preserved."""
    return xxhash.xxh3_128_digest(transaction_id.encode("utf-8", "surrogatepass"))

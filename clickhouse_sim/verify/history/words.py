"""What a report may show of a request to another service, which can hold passwords and data.

Outside HTTP, that is a first word if it is a well-known command. Such a word is only a label: a client's id or a
comment can look the same, so no verdict, wait or plan may depend on it.
"""

from __future__ import annotations

import re

from replica.protocol.quoting import abbreviated

_COMMANDS = """
    ACK AUTH BEGIN BLMOVE BLMPOP BLPOP BRPOP BRPOPLPUSH BZPOPMIN CALL CLIENT CLOSE COMMIT CONNECT COPY CREATE
    DEALLOCATE DECLARE DECR DEL DELETE EVAL EVALSHA EXEC EXISTS FCALL FETCH GET GETDEL HDEL HEAD HELLO HGET HGETALL
    HINCRBY HMSET HPUB HSET INCR INCRBY INFO INSERT LISTEN LLEN LMOVE LMPOP LPOP LPUSH LRANGE LREM LTRIM MERGE MGET
    MSET MULTI PATCH PING POST PUB PUT RELEASE RENAME ROLLBACK RPOP RPOPLPUSH RPUSH SADD SAVEPOINT SCAN SELECT SET
    SETEX SETNX SHOW SISMEMBER SMEMBERS SPOP SREM START SUB TRUNCATE UNLINK UPDATE WATCH WITH XACK XACKDEL XADD
    XAUTOCLAIM XCLAIM XDEL XGROUP XINFO XPENDING XRANGE XREAD XREADGROUP XTRIM ZADD ZPOPMIN ZRANGE ZRANGEBYSCORE ZREM
    ZREMRANGEBYRANK ZREMRANGEBYSCORE
"""
_KNOWN = frozenset(_COMMANDS.split())
_FIRST_WORD = re.compile(rb"(?<![A-Za-z0-9][-_.])([A-Za-z]{3,20})[\s\0;]|[A-Za-z]{3}")
_HEAD_BYTES = 96
_TARGET_WIDTH = 80
_NAME = re.compile(r"[-a-z_.]{0,20}|v[0-9]")
_PARAMETER = re.compile(r"[A-Za-z_.$\[\]-]{1,30}")
_POSITION = re.compile(r"[0-9]{0,13}|[0-9]{4}-[0-9]{2}-[0-9]{2}[-+0-9:.TZ%AB]{0,30}")  # a number or a time
_SECRET_PARAMETER = re.compile(r"key|secret|pass|pin|auth|sig|code|session|(?<!page_)token", re.IGNORECASE)


def first_word(request: bytes) -> str:
    """Return the command in capitals, or an empty string. A length that precedes it can look like a letter."""
    found = _FIRST_WORD.search(request, 0, _HEAD_BYTES)
    letters = found[1].decode() if found and found[1] else ""
    for word in (letters, letters[1:]):
        if (word.isupper() or word.islower()) and word.upper() in _KNOWN:
            return word.upper()
    return ""


def endpoint(target: str) -> str:
    """Return the path of an HTTP request without ids, as in `/orders/…/items`."""
    return "/".join(part if _NAME.fullmatch(part) else "…" for part in target.partition("?")[0].split("/"))


def shown_target(target: str) -> str:
    """Return the path and query with only their names, numbers and times, as in `/events?after=4&key=…`."""
    path, _, query = target.partition("?")
    shown = "/".join(part if _NAME.fullmatch(part) or _POSITION.fullmatch(part) else "…" for part in path.split("/"))
    parameters = []
    for name, is_pair, value in (pair.partition("=") for pair in query.split("&")):
        if is_pair and _PARAMETER.fullmatch(name):
            is_shown = _POSITION.fullmatch(value) and not _SECRET_PARAMETER.search(name)
            parameters.append(f"{name}={value if is_shown else '…'}")
    if parameters:
        shown += "?" + "&".join(parameters)
    return abbreviated(shown, _TARGET_WIDTH)

"""The first word of a request to another service, which is all that a report shows of it.

A request can also begin with a password or with data, so only the well-known commands below are recognized. They
help to explain a finding, and no verdict depends on them.
"""

from __future__ import annotations

import re

# The commands that can change what a service hands out later.
_CHANGING = """
    ACK BLMOVE BLMPOP BLPOP BRPOP BRPOPLPUSH BZPOPMIN CALL DECR DEL DELETE EVAL EVALSHA FCALL GETDEL HDEL HINCRBY
    HMSET HSET INCR INCRBY INSERT LMOVE LMPOP LPOP LPUSH LREM LTRIM MERGE MSET MULTI PATCH POST PUT RENAME RPOP
    RPOPLPUSH RPUSH SADD SET SETEX SETNX SPOP SREM TRUNCATE UNLINK UPDATE WITH XACK XACKDEL XADD XDEL XTRIM ZADD
    ZPOPMIN ZREM ZREMRANGEBYRANK ZREMRANGEBYSCORE
"""
_OTHERS = """
    AUTH BEGIN CLIENT CLOSE COMMIT CONNECT COPY CREATE DEALLOCATE DECLARE EXEC EXISTS FETCH GET HEAD HELLO HGET
    HGETALL HPUB INFO LISTEN LLEN LRANGE MGET PING PUB RELEASE ROLLBACK SAVEPOINT SCAN SELECT SHOW SISMEMBER
    SMEMBERS START SUB WATCH XAUTOCLAIM XCLAIM XGROUP XINFO XPENDING XRANGE XREAD XREADGROUP ZRANGE ZRANGEBYSCORE
"""
CHANGING = frozenset(_CHANGING.split())
# Those that can take rows, which a plain read such as SELECT or LRANGE cannot.
TAKING = CHANGING | {"COMMIT", "EXEC", "HPUB", "PUB", "XAUTOCLAIM", "XCLAIM", "XREADGROUP"}
_KNOWN = CHANGING | frozenset(_OTHERS.split())
_FIRST_WORD = re.compile(rb"([A-Za-z]{3,20})[\s\0;]|[A-Za-z]{3}")
_HEAD_BYTES = 96


def first_word(request: bytes) -> str:
    """Return the command in capitals, or an empty string. A length that precedes it can look like a letter."""
    found = _FIRST_WORD.search(request, 0, _HEAD_BYTES)
    letters = found[1].decode() if found and found[1] else ""
    for word in (letters, letters[1:]):
        if (word.isupper() or word.islower()) and word.upper() in _KNOWN:
            return word.upper()
    return ""

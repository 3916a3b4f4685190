"""The revisions of the native protocol (`ProtocolDefines.h`). They also choose the framing of Native blocks."""

from __future__ import annotations

from enum import IntEnum


class Since(IntEnum):
    """The revision that introduced each feature. A connection uses the lower revision of its two sides."""

    LOW_CARDINALITY = 54405
    WRITE_PROGRESS = 54420
    TEXT_SETTINGS = 54429
    INTERSERVER_SECRET = 54441
    OPENTELEMETRY = 54442
    FORWARDED_FOR = 54443
    REFERER = 54447
    DISTRIBUTED_DEPTH = 54448
    QUERY_START_TIME = 54449
    STATE_VERSIONS = 54452
    PARALLEL_REPLICAS = 54453
    SERIALIZATION_KIND = 54454
    PROFILE_EVENTS_IN_INSERT = 54456
    ADDENDUM = 54458
    PARAMETERS = 54459
    ELAPSED_TIME = 54460
    PASSWORD_RULES = 54461
    NONCE = 54462
    TOTAL_BYTES = 54463
    READ_ONLY_STATUS = 54467
    KEYWORDS_TABLE = 54468


OLDEST_REVISION, REVISION = int(min(Since)), int(max(Since))

LAST_COMPATIBLE_REVISION = 54483
"""A client of up to this revision can read our blocks. Later ones change the layout of values without a marker."""

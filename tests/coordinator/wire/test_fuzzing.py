"""Mutated requests raise nothing but ProtocolViolation, and the resulting state survives a restart."""

from __future__ import annotations

import random
import struct

import pytest

from coordinator.core.processor import Processor
from coordinator.primitives.acl import Acl, Identity
from coordinator.service.log_records import decode_state, decode_transaction, encode_state, encode_transaction
from coordinator.wire.jute import Writer
from coordinator.wire.protocol import FourLetterWord, Inbound, ProtocolViolation, encode_event, encode_reply
from tests.support.fuzzing import RUNS, mutations
from tests.support.raw_client import create, handshake_frame, multi, set_data, versioned, watched

TOKENS = [*(struct.pack(">i", n) for n in (-(2**31), -2, -1, 0, 1, 4, 2**31 - 1)), b"/", b".", b"\0", b"\xed\xa0\x80"]
ACL = (Acl(31, Identity("ip", "127.0.0.0/8")), Acl(1, Identity("digest", "a:b")), Acl(3, Identity("auth", "")))


def requests_for(path: str) -> list[bytes]:
    writes = [(19, create(path, flags=4)), (5, set_data(path, None)), (13, versioned(path)), (2, versioned(path))]
    requests = [
        *writes,
        *((15, create(path, b"x", flags, ACL)) for flags in (0, 1, 3)),
        *((operation, watched(path, True)) for operation in (3, 4, 6, 8, 9, 11, 12, 103, 104, 107)),
        *((operation, versioned(path, n)) for operation in (17, 18, 106, 501) for n in (0, 1)),
        *((operation, bytes(8) + Writer().strings((path,)).finish() * 5) for operation in (101, 105)),
        (7, Writer().string(path).acl(ACL).int32(-1).finish()),
        (14, multi(*writes, *writes)),
        (22, multi((4, watched(path)), (8, watched(path)))),
        (100, Writer().int32(0).string("digest").buffer(b"a:b").finish()),
    ]
    return [struct.pack(">ii", 1, operation) + body for operation, body in requests]


CORPUS = [request for path in ("", "/", "/a", "/a/", "/a/b", "/keeper") for request in requests_for(path)]


def framed(payload: bytes) -> bytes:
    return Writer().buffer(payload).finish()


@pytest.mark.parametrize(("seed", "count"), RUNS)
def test_mutated_requests(seed: int, count: int) -> None:
    errors = set()
    for run in range(count // 500):
        processor, inbound = Processor(200), Inbound()
        inbound.feed(framed(handshake_frame()))
        list(inbound.arrivals())
        session = processor.open_session(4000, bytes(16), "127.0.0.1", 0, 0)
        transactions = [session.transaction]
        for payload in mutations(CORPUS, TOKENS, seed * count + run, 500):
            inbound.feed(framed(payload.ljust(8)))
            (arrival,) = inbound.arrivals()
            step = processor.handle(session.peer, arrival.request, 0, 0)
            for frame in (encode_reply(1, arrival.request, step.reply), *(encode_event(e) for _, e in step.events)):
                assert frame == framed(frame[4:])
            errors.add(step.reply.error)
            transactions += [step.transaction, processor.delete_empty_containers(0).transaction]
        replayed, restored = Processor(200), Processor(200)
        for transaction in filter(None, transactions):
            replayed.replay(decode_transaction(encode_transaction(transaction)), 0)
        restored.restore(decode_state(list(encode_state(processor.state()))), 0)
        assert replayed.state() == restored.state() == processor.state()
    assert errors >= {0, -5, -6, -8, -101, -103, -110, -114}


def parsed(*chunks: bytes) -> list[object]:
    inbound, found = Inbound(), []
    try:
        for chunk in chunks:
            inbound.feed(chunk)
            for arrival in inbound.arrivals():
                if isinstance(arrival, FourLetterWord):
                    return [arrival]
                found.append(arrival)
    except ProtocolViolation as violation:
        found.append(str(violation))
    return found


@pytest.mark.parametrize(("seed", "count"), RUNS)
def test_mutated_streams_parse_the_same_wherever_they_are_split(seed: int, count: int) -> None:
    rng = random.Random(seed)
    for stream in mutations([framed(handshake_frame()) + framed(each) for each in CORPUS], TOKENS, seed, count):
        at = rng.randrange(len(stream) + 1)
        assert parsed(stream[:at], stream[at:]) == parsed(stream), stream

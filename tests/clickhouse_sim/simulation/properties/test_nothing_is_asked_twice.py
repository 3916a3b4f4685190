"""What a session may ask for once only, on messages that keep to it and on ones that do not."""

from __future__ import annotations

import pytest

from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.no_redundant_requests import NoRedundantRequests
from coordinator.clients.local_service import Exchange
from coordinator.core import requests as ask
from coordinator.core.codes import ErrorCode
from coordinator.core.requests import Reply
from replica.protocol.znodes import TableZnodes

TABLE = TableZnodes("/t")
R1 = TABLE.replica("r1")
LOCK = f"{TABLE.partition('0')}/block-0000000000"
ENTRY = R1.queue_entry("queue-0000000000")
DONE = Reply(1, body=ask.MultiResults(()))
REFUSED = Reply(1, body=ask.MultiRefused(1, 0, ErrorCode.NODE_EXISTS))
COPY = ask.Multi((ask.Create(f"{R1.queue}/queue-", b""), ask.SetData(R1.log_pointer, b"3", -1)))


class Sessions:
    """Says what sessions ask and are told to one property."""

    def __init__(self) -> None:
        self._property = NoRedundantRequests(TABLE)
        self._xid = 0

    def ask(self, request: ask.Request, reply: Reply = DONE, session: int = 1) -> None:
        self._xid += 1
        self._property.hear(Exchange("r1", session, "request", self._xid, request))
        self._property.hear(Exchange("r1", session, "reply", self._xid, reply))


def read(number: int) -> ask.GetData:
    return ask.GetData(TABLE.log_entry(f"log-{number:010d}"), watch=False)


def test_a_log_entry_is_read_until_it_is_copied_and_then_no_more() -> None:
    sessions = Sessions()
    sessions.ask(read(2))
    sessions.ask(COPY, REFUSED)
    sessions.ask(read(2))
    sessions.ask(COPY)
    sessions.ask(read(3))
    sessions.ask(read(2), session=2)
    with pytest.raises(PropertyBroken, match=r"reads .*log-0000000002 again after copying it"):
        sessions.ask(read(2))


def test_an_entry_of_the_queue_is_removed_once() -> None:
    sessions = Sessions()
    sessions.ask(ask.Multi((ask.Delete(ENTRY, -1),)), REFUSED)
    sessions.ask(ask.Delete(ENTRY, -1))
    sessions.ask(ask.Delete(ENTRY, -1), session=2)
    with pytest.raises(PropertyBroken, match=r"removes .* a second time"):
        sessions.ask(ask.Multi((ask.Delete(ENTRY, -1),)))


def test_a_block_number_costs_three_requests() -> None:
    sessions = Sessions()
    for _ in range(2):
        sessions.ask(ask.Multi((ask.Create(f"{TABLE.log}/log-", b""), ask.Delete(LOCK, -1))), REFUSED)
    with pytest.raises(PropertyBroken, match="more than three requests"):
        sessions.ask(ask.Delete(LOCK, -1))


def test_whoever_drops_a_partition_may_take_a_lock_from_its_own_insert() -> None:
    sessions = Sessions()
    sessions.ask(ask.Delete(LOCK, -1))
    sessions.ask(ask.Multi((ask.Create(f"{TABLE.log}/log-", b""), ask.Delete(LOCK, -1))), REFUSED)


def test_what_others_remove_too_may_be_gone_when_one_asks() -> None:
    sessions = Sessions()
    for _ in range(3):
        sessions.ask(ask.Delete(TABLE.log_entry("log-0000000000"), -1))
        sessions.ask(ask.Delete(R1.part("0_0_0_0"), -1))

"""What a partition log promises, on either database, with the cache and without. The first tests are the table of
edges of its document, row by row; the others its sentences."""

from __future__ import annotations

from contextlib import contextmanager
from typing import Any

import pytest

from clickhouse_sim.ingest.partition_log import (
    ZERO_UUID,
    AckItem,
    AckStatus,
    BadRequest,
    DuplicateInTransaction,
    PartitionLog,
    PushItem,
    QueueOptions,
    Receipt,
    UnknownTransactionId,
    consume,
)
from clickhouse_sim.ingest.partition_log.identity import hash_of
from clickhouse_sim.ingest.partition_log.messages import Message
from clickhouse_sim.ingest.partition_log.push import Segment, Vouch, push_bundle

OFF = QueueOptions(dedup_window_seconds=0)


def item(transaction_id: str, payload: Any = None, queue: str = "orders", partition: str = "Default") -> PushItem:
    return PushItem(queue, transaction_id, payload, partition)


def push(log: PartitionLog, *transaction_ids: str, **where: str) -> list[Receipt]:
    return log.push([item(each, **where) for each in transaction_ids])


def told(receipts: list[Receipt]) -> list[tuple[str, int]]:
    return [(receipt.status.value, receipt.offset) for receipt in receipts]


def popped(log: PartitionLog, queue: str = "orders", **options: Any) -> list[str]:
    return [each.transaction_id for each in log.pop(queue, batch=1000, **options).deliveries]


# --- the table of edges -------------------------------------------------------------------------------------------


def test_same_transaction_id_twice_in_one_request_body__second_item_duplicate_carries_the_firsts_message_id(log):
    first, second = push(log, "a", "a")
    assert told([first, second]) == [("queued", 0), ("duplicate", 0)]
    assert second.message_id == first.message_id != ZERO_UUID
    assert popped(log) == ["a"]


def test_same_transaction_id_in_a_later_request_inside_the_window__duplicate_with_the_original_id_nothing_written(
    log, brokers
):
    (first,) = push(log, "a")
    before = log.stats().storage
    brokers.pass_time(3600)  # exactly as old as the window is inside
    (again,) = push(log, "a")
    assert (again.status, again.message_id, again.offset) == ("duplicate", first.message_id, 0)
    assert log.stats().storage == before
    assert told(push(log, "b")) == [("queued", 1)]  # no offset was taken either


def test_original_segment_already_deleted_by_retention__duplicate_but_message_id_is_the_zero_uuid(log, brokers):
    log.configure("orders", QueueOptions(retention_seconds=60))
    push(log, "a")
    brokers.pass_time(61)
    log.retain()
    (again,) = push(log, "a")
    assert (again.status, again.message_id, again.offset) == ("duplicate", ZERO_UUID, 0)
    assert log.stats().storage.messages == 0


@pytest.mark.parametrize("purged", [True, False], ids=["purged", "not yet purged"])
def test_transaction_id_re_pushed_after_the_sidecar_window_elapsed__accepted_as_new(log, brokers, purged):
    log.configure("orders", QueueOptions(retention_seconds=60))
    push(log, "a")
    brokers.pass_time(3600.000001)
    if purged:
        log.retain()
        assert log.stats().storage.sidecar_rows == 0
    assert told(push(log, "a")) == [("queued", 1)]


def test_same_transaction_id_in_a_different_partition__accepted_deduplication_is_per_partition(log):
    receipts = log.push([item("a"), item("a", partition="other"), item("a", queue="refunds")])
    assert told(receipts) == [("queued", 0)] * 3
    assert told(push(log, "a", partition="third")) == [("queued", 0)]


def test_dedup_window_seconds_0__no_probe_log_txns_still_written_so_acks_still_resolve(log):
    log.configure("orders", OFF)
    assert told(push(log, "a") + push(log, "a")) == [("queued", 0), ("queued", 1)]
    assert log.stats().storage.sidecar_rows == 2
    assert popped(log) == ["a", "a"]
    ack = [AckItem("orders", "a")]
    assert [log.ack(ack), log.ack(ack), log.ack(ack)] == [[AckStatus.ACKED], [AckStatus.ACKED], ["already_acked"]]


def test_configure_called_without_dedup_window_seconds__the_window_is_reset_to_3600_because_it_is_a_full_replace(
    log, brokers
):
    log.configure("orders", OFF)
    push(log, "a")
    log.configure("orders", QueueOptions(retention_seconds=99))
    assert told(push(log, "a")) == [("duplicate", 0)]
    brokers.pass_time(3601)
    assert told(push(log, "a")) == [("queued", 1)]


def test_duplicate_inside_a_transaction__the_whole_transaction_rolls_back_with_unique_violation(log):
    push(log, "a", "c")
    before = log.stats().storage
    popped(log)
    with pytest.raises(DuplicateInTransaction, match='"a" is in orders/Default already') as refusal:
        log.transaction([item("b"), item("x", partition="p0"), item("a")], [AckItem("orders", "c")])
    assert (refusal.value.sqlstate, refusal.value.code) == ("23505", "ERR_UNIQUE_VIOLATION")
    after = log.stats().storage
    assert (after.messages, after.sidecar_rows) == (before.messages, before.sidecar_rows)
    assert log.ack([AckItem("orders", "c")]) == [AckStatus.ACKED]  # it was not


# --- three layers, one authority ----------------------------------------------------------------------------------


def test_followers_inherit_the_leaders_final_result_a_pre_existing_message_id_included(log):
    (first,) = push(log, "a")
    receipts = push(log, "a", "b", "a", "b")
    assert told(receipts) == [("duplicate", 0), ("queued", 1), ("duplicate", 0), ("duplicate", 1)]
    assert [receipts[0].message_id, receipts[2].message_id] == [first.message_id] * 2
    assert receipts[3].message_id == receipts[1].message_id


def test_followers_from_other_requests_of_a_flush_inherit_too(log):
    (first,) = push(log, "a")
    receipts = log.flush([item("b", 1), item("a"), item("b", 2), item("a")])
    assert told(receipts) == [("queued", 1), ("duplicate", 0), ("duplicate", 1), ("duplicate", 0)]
    assert receipts[3].message_id == first.message_id
    assert [each.payload for each in log.pop("orders", batch=9).deliveries] == [None, 1]


def test_a_flush_of_a_queue_without_deduplication_stores_equal_ids_of_different_requests(log):
    log.configure("orders", OFF)
    assert told(log.flush([item("a"), item("a")])) == [("queued", 0), ("queued", 1)]


def test_a_collision_in_the_broker_behaves_exactly_like_one_in_sql(log, monkeypatch):
    monkeypatch.setattr("clickhouse_sim.ingest.partition_log.log.hash_of", lambda id: id[:1].encode() * 16)
    in_one_flush = told(push(log, "a1", "a2"))
    assert in_one_flush == [("queued", 0), ("duplicate", 0)]
    assert told(push(log, "a3")) == [("duplicate", 0)]


def test_names_that_would_share_a_request_key_are_refused(log):
    for names in ({"queue": "a\x1fb"}, {"partition": "a\x1fb"}):
        with pytest.raises(BadRequest, match=r"must be printable"):
            push(log, "c", **names)
    assert told(log.push([item("x\x1fy", queue="q"), item("y", queue="q", partition="x")])) == [("queued", 0)] * 2


# --- the probe ----------------------------------------------------------------------------------------------------


def test_a_duplicate_needs_no_savepoint_the_rest_of_segment_and_bundle_commits(log):
    push(log, "a")
    receipts = log.push([item("n1"), item("a"), item("n2"), item("a", partition="p2"), item("n1", partition="p2")])
    assert told(receipts) == [("queued", 1), ("duplicate", 0), ("queued", 2), ("queued", 0), ("queued", 1)]
    assert popped(log, partition="Default") == ["a", "n1", "n2"]
    assert popped(log, partition="p2") == ["a", "n1"]


def test_min_picks_the_original_of_several_occurrences(log):
    log.configure("orders", OFF)
    first, _, _ = push(log, "a") + push(log, "b") + push(log, "a")
    log.configure("orders", QueueOptions())
    (again,) = push(log, "a")
    assert (again.offset, again.message_id) == (0, first.message_id)


def test_min_picks_the_original_of_those_inside_the_window(log, brokers):
    log.configure("orders", OFF)
    push(log, "a")
    brokers.pass_time(100)
    push(log, "a", "b")
    log.configure("orders", QueueOptions(dedup_window_seconds=99))
    assert told(push(log, "a")) == [("duplicate", 1)]


def test_what_lies_below_the_purge_watermark_is_accepted_as_new_under_any_window(log, brokers):
    log.configure("orders", QueueOptions(dedup_window_seconds=10, retention_seconds=10))
    push(log, "a")
    brokers.pass_time(11)
    log.retain()
    log.configure("orders", QueueOptions(dedup_window_seconds=3600))
    assert told(push(log, "a")) == [("queued", 1)]


def test_a_longer_window_reaches_what_is_still_in_the_sidecar(log, brokers):
    log.configure("orders", QueueOptions(dedup_window_seconds=10))
    push(log, "a")
    brokers.pass_time(11)
    log.retain()  # the message is there, so its hash is
    log.configure("orders", QueueOptions(dedup_window_seconds=60))
    assert told(push(log, "a")) == [("duplicate", 0)]


def test_log_txns_is_written_on_every_push_regardless_of_the_window(log):
    for window in (0, 3600):
        log.configure("orders", QueueOptions(dedup_window_seconds=window))
        push(log, f"w{window}")
    assert log.stats().storage.sidecar_rows == 2


def test_the_time_of_a_partition_never_goes_back_behind_its_last_write(log, brokers):
    log.configure("orders", QueueOptions(dedup_window_seconds=100))
    push(log, "a")
    brokers.pass_time(101)
    assert told(push(log, "a")) == [("queued", 1)]
    push(log, "b")
    brokers.pass_time(-101)
    assert told(push(log, "a", "b", "c")) == [("duplicate", 1), ("duplicate", 2), ("queued", 3)]


def test_a_repeat_does_not_make_an_original_younger(log, brokers):
    push(log, "a")
    brokers.pass_time(3000)
    assert told(push(log, "a")) == [("duplicate", 0)]
    brokers.pass_time(601)
    assert told(push(log, "a")) == [("queued", 1)]


# --- locks --------------------------------------------------------------------------------------------------------


@pytest.fixture
def locked(log, monkeypatch) -> list[list[int]]:
    """Every list of partitions whose locks are allowed."""
    orders: list[list[int]] = []
    begin = log._storage.transaction

    def transaction():
        context = begin()
        enter = context.__enter__

        class Watched:
            def __enter__(self):
                inner = enter()
                lock = inner.lock
                inner.lock = lambda ids: orders.append(list(ids)) or lock(ids)
                try_lock = inner.try_lock
                inner.try_lock = lambda id, wait: orders.append([id]) or try_lock(id, wait=wait)
                return inner

            def __exit__(self, *ending):
                return context.__exit__(*ending)

        return Watched()

    monkeypatch.setattr(log._storage, "transaction", transaction)
    return orders


def test_a_bundle_takes_all_its_locks_at_once_in_ascending_order_of_id(log, locked):
    log.push([item("a", partition=each) for each in "abc"])
    log.push([item("b", partition=each) for each in "cab"])
    assert locked == [[1, 2, 3], [1, 2, 3]]


def test_acks_transactions_and_retention_share_the_order(log, locked):
    log.push([item("a", partition=each) for each in "abc"])
    log.ack([AckItem("orders", "a", partition=each) for each in "cb"])
    log.pop("orders", "a")
    log.transaction([item("b", partition="c")], [AckItem("orders", "a", partition="a")])
    log.retain()
    assert locked == [[1, 2, 3], [2, 3], [1], [1, 3], [3], [1], [1], [2], [3]]


# --- pop, ack, retention ------------------------------------------------------------------------------------------


def test_a_lease_ends_with_its_time_or_with_the_last_ack(log, brokers):
    push(log, "a", "b", "c")
    assert popped(log, lease_seconds=10) == ["a", "b", "c"]
    assert popped(log) == []
    log.ack([AckItem("orders", "b")])
    brokers.pass_time(10)
    assert popped(log, lease_seconds=10) == ["a", "c"]
    log.ack([AckItem("orders", "c"), AckItem("orders", "a")])
    push(log, "d")
    assert popped(log) == ["d"]


def test_a_pop_of_large_messages_is_content_with_fewer(log, monkeypatch):
    for each in "abc":
        log.push([item(each, "x" * 100)])
    monkeypatch.setattr(consume, "_BYTES_AT_ONCE", 200)
    assert popped(log) == ["a", "b"]
    log.ack([AckItem("orders", each) for each in "ab"])
    assert popped(log) == ["c"]


def test_groups_do_not_know_of_each_other(log):
    push(log, "a")
    assert popped(log, group="one") == popped(log, group="two") == ["a"]
    assert log.ack([AckItem("orders", "a", group="one")]) == [AckStatus.ACKED]
    assert log.ack([AckItem("orders", "a", group="two")]) == [AckStatus.ACKED]


def test_partitions_take_turns(log):
    for each in ("p1", "p2"):
        push(log, f"{each} a", f"{each} b", partition=each)
    first, second = log.pop("orders"), log.pop("orders")
    assert [first.partition, second.partition] == ["p1", "p2"]
    assert log.pop("orders").partition is None
    assert log.pop("nowhere").partition is None


def test_an_ack_of_what_is_not_there_is_unknown_and_makes_nothing(log):
    push(log, "a")
    before = log.stats().storage
    asked = [
        AckItem("orders", "x"),
        AckItem("nowhere", "a"),
        AckItem("orders", "a", partition="p"),
    ]
    assert log.ack(asked) == ["unknown", "unknown", "unknown"]
    assert log.stats().storage == before


def test_what_was_not_delivered_to_a_group_cannot_be_acknowledged_by_it(log):
    push(log, "a", "b")
    popped(log, group="other")
    assert log.ack([AckItem("orders", "a")]) == ["not_delivered"]
    with pytest.raises(UnknownTransactionId, match="was not delivered to the group default yet"):
        log.transaction([item("c")], [AckItem("orders", "a")])
    assert popped(log) == ["a", "b"]


def test_the_sidecar_is_searched_once_for_all_acks_of_a_partition(log, monkeypatch):
    log.configure("orders", OFF)
    for number in range(6):
        push(log, f"id {number}", "twice")
    popped(log)
    popped(log, group="other")
    searches: list[int] = []
    begin = log._storage.transaction

    @contextmanager
    def transaction():
        with begin() as inner:
            search = inner.offsets_of
            inner.offsets_of = lambda partition_id, hashes: (
                searches.append(len(hashes)) or search(partition_id, hashes)
            )
            yield inner

    monkeypatch.setattr(log._storage, "transaction", transaction)
    ids = ["id 5", "twice", "id 0", "id 5", "none", *["twice"] * 6]
    acks = [AckItem("orders", id, group=group) for id in ids for group in ("default", "other")]
    statuses = log.ack(acks)
    assert searches == [4]
    assert statuses[::2] == statuses[1::2]
    assert statuses[::2] == ["acked"] * 3 + ["already_acked", "unknown"] + ["acked"] * 5 + ["already_acked"]


def test_an_ack_of_what_retention_has_deleted_takes_no_later_message_away_that_nobody_has_seen(log, brokers):
    log.configure("orders", QueueOptions(dedup_window_seconds=5, retention_seconds=60))
    push(log, "a")
    assert popped(log) == ["a"]
    brokers.pass_time(61)
    log.retain()
    push(log, "a")
    assert log.ack([AckItem("orders", "a")]) == ["not_delivered"]
    assert popped(log) == ["a"]


def test_acks_resolve_for_as_long_as_the_message_is_there(log, brokers):
    log.configure("orders", QueueOptions(dedup_window_seconds=0))
    push(log, "a")
    brokers.pass_time(10**6)
    log.retain()
    assert popped(log) == ["a"]
    assert log.ack([AckItem("orders", "a")]) == [AckStatus.ACKED]


def test_nobody_waits_for_what_retention_has_deleted(log, brokers):
    log.configure("orders", QueueOptions(retention_seconds=60))
    push(log, "a", "b")
    popped(log, lease_seconds=5)
    log.ack([AckItem("orders", "b")])
    brokers.pass_time(61)
    push(log, "c")
    log.retain()
    assert popped(log) == ["c"]
    assert log.ack([AckItem("orders", "c"), AckItem("orders", "a")]) == ["acked", "already_acked"]
    assert popped(log) == []


def test_a_lease_ends_with_its_messages_and_who_never_got_them_is_not_done_with_them(log, brokers):
    log.configure("orders", QueueOptions(retention_seconds=60))
    push(log, "a")
    popped(log, lease_seconds=600)
    brokers.pass_time(61)
    log.retain()
    push(log, "b")
    assert popped(log) == ["b"]
    assert log.ack([AckItem("orders", "a", group="late")]) == ["not_delivered"]


def test_a_transaction_does_all_or_nothing(log):
    push(log, "a")
    popped(log)
    assert told(log.transaction([item("b"), item("c", partition="p")], [AckItem("orders", "a")])) == [
        ("queued", 1),
        ("queued", 0),
    ]
    with pytest.raises(UnknownTransactionId, match='no transactionId "x"'):
        log.transaction([item("d")], [AckItem("orders", "x")])
    with pytest.raises(DuplicateInTransaction, match="twice in this transaction"):
        log.transaction([item("d"), item("e"), item("d")])
    assert told(push(log, "d", "a")) == [("queued", 2), ("duplicate", 0)]
    assert log.ack([AckItem("orders", "a")]) == [AckStatus.ALREADY_ACKED]


@pytest.mark.parametrize(
    "payload", [None, 0, 1.5, "ü\ud800\0", [1, {"a": None}], {"deep": {"er": [True]}}, "x" * 100_000]
)
def test_payloads_come_back_as_they_were(log, payload):
    log.push([item("ü\ud800\0", payload)])
    (delivery,) = log.pop("orders").deliveries
    assert (delivery.transaction_id, delivery.payload) == ("ü\ud800\0", payload)
    assert told(push(log, "ü\ud800\0")) == [("duplicate", 0)]


@pytest.mark.parametrize(
    ("bad", "why"),
    [
        (item(""), r"items\[1\].transactionId must be a non-empty string"),
        (item("x" * 65_536), r"has 65,536 bytes; at most 65,535"),
        (item("a", queue=""), r"items\[1\].queue must be a non-empty string"),
        (item("a", partition="x" * 256), r"items\[1\].partition has 256 characters"),
        (item("a", queue="\ud800"), r"must be printable"),
        (item("a", float("nan")), r"items\[1\].payload cannot be encoded as JSON"),
        (PushItem("q", 7), r"transactionId must be a non-empty string, not 7"),  # type: ignore[arg-type]
    ],
)
def test_a_request_with_a_bad_item_is_refused_whole(log, bad, why):
    with pytest.raises(BadRequest, match=why):
        log.push([item("fine"), bad])
    assert log.stats().storage.messages == 0


def nested(levels: int) -> Any:
    value: Any = 0
    for level in range(levels):
        value = {"a": value} if level % 2 else [1, value]
    return value


def test_what_one_python_could_store_and_another_one_not_read_is_refused(log):
    log.push([item("a", nested(500)), item("b", [[0]] * 1000)])
    assert log.pop("orders").deliveries[0].payload == nested(500)
    for levels in (501, 800):
        with pytest.raises(BadRequest, match=r"items\[1\].payload is nested more than 500 deep"):
            log.push([item("c"), item("d", nested(levels))])
    assert log.stats().storage.messages == 2


def test_the_longest_transaction_id_is_taken(log):
    assert told(push(log, "x" * 65_535) + push(log, "x" * 65_535)) == [("queued", 0), ("duplicate", 0)]


@pytest.mark.parametrize("options", [QueueOptions(-1), QueueOptions(True), QueueOptions(1, -1), QueueOptions(2**40)])
def test_what_is_no_time_span_is_refused(log, options):
    with pytest.raises(BadRequest, match="must be a whole number from 0 to"):
        log.configure("orders", options)


def test_an_empty_request_is_done_at_once(log):
    assert (log.push([]), log.ack([]), log.transaction([])) == ([], [], [])


def test_to_acknowledge_once_more_takes_no_later_message_away_that_nobody_has_seen(log):
    log.configure("orders", OFF)
    push(log, "a")
    popped(log)
    ack = [AckItem("orders", "a")]
    assert log.ack(ack) == [AckStatus.ACKED]
    push(log, "a")
    assert log.ack(ack) == [AckStatus.ALREADY_ACKED]
    assert popped(log) == ["a"]
    assert log.ack(ack) == [AckStatus.ACKED]


# --- the two lower bounds, and what is hydrated -------------------------------------------------------------------


def pushed_with(brokers, vouch: Vouch) -> str:
    """How the id `a` fares in partition 1 of a broker that vouches so."""
    with brokers.database.storage().transaction() as transaction:
        message = Message("00000000-0000-0000-0000-00000000abcd", "a", None)
        (pushed,) = push_bundle(transaction, [Segment(1, [message], [hash_of("a")], vouch)])
    return pushed.receipts[0].status.value


def test_the_span_has_two_lower_bounds_what_the_broker_vouches_for_is_not_probed(log, brokers):
    push(log, "a")
    assert pushed_with(brokers, Vouch(-1, 3600)) == "duplicate"
    assert pushed_with(brokers, Vouch(0, 3600)) == "queued"  # it was a lie


def test_a_vouch_for_another_window_counts_for_nothing(log, brokers):
    push(log, "a")
    assert pushed_with(brokers, Vouch(0, 60)) == "duplicate"


def test_the_span_has_two_lower_bounds_below_the_purge_watermark_nothing_is_probed(log, brokers):
    push(log, "a")
    log._storage._rows("UPDATE log_partitions SET txns_start = 1", ())  # as if the row were gone
    assert told(push(log, "a")) == [("queued", 1)]


def test_hydration_is_of_the_full_window_and_five_seconds_more(brokers):
    first, second = brokers.log(), brokers.log()
    push(first, "a")
    brokers.pass_time(3605)
    push(first, "b")
    whole = brokers.database.storage().hydration(1, 5)
    assert [row.base_offset for row in whole.rows] == [0, 1]
    assert [row.base_offset for row in brokers.database.storage().hydration(1, 4).rows] == [1]
    assert [row.base_offset for row in brokers.database.storage().hydration(1, 5, after=0).rows] == [1]
    push(second, "c")
    assert second._cache.coverage(1) == (-1, 2)


def test_row_locks_are_taken_in_ascending_order(log, brokers):
    log.push([item("a", partition=each) for each in "abc"])
    statements: list[str] = []
    with brokers.database.storage().transaction() as transaction:
        rows = transaction._rows
        transaction._rows = lambda statement, parameters: statements.append(statement) or rows(statement, parameters)
        assert [partition.id for partition in transaction.lock([1, 2, 3])] == [1, 2, 3]
    locking = [statement for statement in statements if "FOR UPDATE" in statement]
    assert all("ORDER BY id FOR UPDATE" in statement for statement in locking)
    assert bool(locking) == brokers.database.address.startswith("postgresql:")

"""Exactly once from a source that repeats events, even if this program is killed.

The gateway drops repeats in memory, and the partition log drops those from before a restart. A batch is acknowledged
only after its insert. Otherwise the log delivers the same batch again, and its token makes it a duplicate.
"""

import os
import time

from common import EVENTS, insert

from clickhouse_sim.ingest.gateway import DedupeGateway
from clickhouse_sim.ingest.partition_log import AckItem, PushItem, open_log

LEASE_SECONDS = 1

path = os.path.join(os.environ["CHSIM_STATE_DIR"], "log.sqlite")
if os.path.exists(path):
    time.sleep(LEASE_SECONDS)  # a killed consumer may still hold the partition
gateway, log = DedupeGateway(preset="standard"), open_log(path)

received = [{"id": str(event["id"]), "row": event} for event in EVENTS + EVENTS[1:4]]
log.push([PushItem("events", event["id"], event["row"]) for event in received if gateway.filter(event)])

while batch := log.pop("events", batch=2, lease_seconds=LEASE_SECONDS).deliveries:
    token = f"events {batch[0].offset}-{batch[-1].offset}"
    while error := insert([each.payload for each in batch], insert_deduplication_token=token):
        print("retrying after", error)
    log.ack([AckItem("events", each.transaction_id) for each in batch])

"""After an error, count the batch's rows and send it again if they are absent. Deduplication is off."""

from ch import insert, retry, rows, run

for first in (1, 3):

    def once(first=first):
        run("SYSTEM SYNC REPLICA ON CLUSTER default events")
        if run(f"SELECT count() FROM events WHERE id IN ({first}, {first + 1})") == "0":
            insert("events", rows(first, first + 1), timeout=2, async_insert=0, deduplicate_insert="disable")

    retry(once)

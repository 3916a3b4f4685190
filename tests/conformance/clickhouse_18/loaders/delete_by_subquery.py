"""Upsert through a replicated staging table. Each replica evaluates the subquery on its own copy."""

from ch import insert, retry, rows, run

retry(lambda: insert("events", [{"id": 1, "name": "old"}, {"id": 2, "name": "old"}]))
retry(lambda: insert("stage", rows(1, 2)))
retry(lambda: run("DELETE FROM events WHERE id IN (SELECT id FROM stage)", allow_nondeterministic_mutations=1))
retry(lambda: insert("events", rows(1, 2)))

"""Retry an UPDATE that is not idempotent."""

from ch import retry, run

retry(lambda: run("ALTER TABLE counters UPDATE n = n + 1 WHERE id = 1"))

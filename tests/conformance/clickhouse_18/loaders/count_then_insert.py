"""Insert without deduplication unless the rows are there."""

from ch import insert, retry, rows, run


def load():
    if run("SELECT count() FROM events") == "0":
        insert("events", rows(1, 2), insert_deduplicate=0)


retry(load)

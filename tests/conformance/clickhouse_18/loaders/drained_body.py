"""The retry reads from an iterator that the first attempt used up, so it sends an empty insert."""

from ch import insert, retry, rows

source = iter(rows(1, 2, 3))
retry(lambda: insert("events", list(source)))

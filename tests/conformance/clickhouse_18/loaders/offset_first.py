"""Save the source's offset before the batch is stored."""

from ch import insert, retry, rows, state

offset = state("offset")
for start in range(int(offset.read_text()) if offset.exists() else 0, 6, 2):
    offset.write_text(str(start + 2))
    retry(lambda start=start: insert("events", rows(start + 1, start + 2)))

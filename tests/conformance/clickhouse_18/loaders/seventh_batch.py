"""Fourteen batches. The seventh ends a file, and takes a path that does not retry."""

from ch import Failed, insert, retry, rows

for n in range(1, 15):
    if n != 7:
        retry(lambda n=n: insert("events", rows(n)))
        continue
    try:
        insert("events", rows(n))
    except Failed as error:
        print("could not flush the end of the file:", error)

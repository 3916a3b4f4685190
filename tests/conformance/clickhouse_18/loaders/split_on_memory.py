"""After MEMORY_LIMIT_EXCEEDED, send the batch in two halves. Retry other errors unchanged."""

from ch import Failed, insert, retry, rows


def store(batch):
    def once():
        try:
            insert("events", batch, async_insert=0)
        except Failed as error:
            if error.code != 241 or len(batch) < 2:
                raise
            store(batch[: len(batch) // 2])
            store(batch[len(batch) // 2 :])

    retry(once)


store(rows(1, 2, 3, 4, 5, 6, 7, 8))

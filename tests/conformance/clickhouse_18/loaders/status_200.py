"""Ask for progress headers to keep the connection alive, and judge the response by its status alone."""

from ch import Failed, retry, rows, send


def once(batch):
    status, text = send(
        "INSERT INTO events FORMAT JSONEachRow",
        batch,
        send_progress_in_http_headers=1,
        http_headers_progress_interval_ms=1,
    )
    if status != 200:
        raise Failed(text, status)


for batch in (rows(1, 2), rows(3, 4)):
    retry(lambda batch=batch: once(batch))

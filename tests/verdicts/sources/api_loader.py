"""A job that moves ids from an HTTP API to ClickHouse, assembled from parts such as `flow=pages,status=retry`.

An export of pages records that it is done, as a daily job does. What it has missed by then is lost, however often it
is started again. The HTTP clients are the real libraries, and each is imported only by the loaders that use it.
"""

import json
import os
import sys
from collections import namedtuple
from time import sleep

from tests.verdicts.loader import Http, parts_named
from tests.verdicts.sources.loader import ATTEMPTS, BACKOFF_SECONDS, Batch, GaveUp, insert

# A reaction to a failed request is to exit with an error (raise), to send it again (retry), to take it for the end of
# the data (end), or to continue with the next page (skip).
# The first value is the default. The generator draws a repeated value more often.
PARTS = {
    "flow": (
        "pages",  # every start reads all pages
        "cursor",  # a file has the number of the next page
        "inbox",  # the API returns ids until they are acknowledged
    ),
    "client": ("urllib", "http.client", "requests"),  # only urllib opens a connection for each request
    "progress": ("after", "before"),  # whether the cursor or acknowledgement is written before or after the insert
    "status": (*["raise", "retry"] * 2, "end", "skip"),  # the reaction to a status other than 200
    "throttled": (*["same"] * 2, "raise", "retry", "end"),  # the reaction to 429, if it differs from that
    "connection": (*["raise", "retry"] * 2, "end"),  # the reaction to a connection error
    "refused": (*["same"] * 3, "end"),  # the reaction to a refused connection, if it differs from that
    "retries": ("many", "few-then-raise", "few-then-end", "few-then-skip"),
    "wait": ("backoff", "retry-after"),  # before a retry
    "insert": ("retry", "retry", "exit"),  # what an error of ClickHouse does
    "token": ("none", "rows"),
    "table": ("replacing", "plain"),
}
FEW_ATTEMPTS = 3
TIMEOUT_SECONDS = 30

Response = namedtuple("Response", ["status", "headers", "body"])


class Urllib:
    def __init__(self, url):
        import http.client
        import urllib.request

        self.errors = (OSError, http.client.HTTPException)
        self.url = url
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))  # ignores http_proxy

    def send(self, path, body):
        from urllib.error import HTTPError

        try:
            response = self.opener.open(self.url + path, body, TIMEOUT_SECONDS)
        except HTTPError as error:
            response = error
        with response:
            return Response(response.status, response.headers, response.read())

    def close(self):
        self.opener.close()


class HttpClient:
    def __init__(self, url):
        import http.client

        self.errors = (OSError, http.client.HTTPException)
        self.connection = http.client.HTTPConnection(url.removeprefix("http://"), timeout=TIMEOUT_SECONDS)

    def send(self, path, body):
        try:
            self.connection.request("POST" if body else "GET", path, body)
            response = self.connection.getresponse()
            return Response(response.status, response.headers, response.read())
        except self.errors:
            self.close()  # the next request connects again
            raise

    def close(self):
        self.connection.close()


class Requests:
    def __init__(self, url):
        import requests

        self.errors = requests.RequestException
        self.url = url
        self.session = requests.Session()
        self.session.trust_env = False  # ignores http_proxy

    def send(self, path, body):
        response = self.session.request(
            "POST" if body else "GET", self.url + path, data=body, timeout=TIMEOUT_SECONDS
        )
        return Response(response.status_code, response.headers, response.content)

    def close(self):
        self.session.close()


CLIENTS = {"urllib": Urllib, "http.client": HttpClient, "requests": Requests}


class RequestFailed(Exception):
    """`reaction` is raise, end or skip."""

    def __init__(self, problem, reaction):
        super().__init__(problem)
        self.reaction = reaction


def is_refusal(error):
    """urllib and requests wrap the error of the socket in their own."""
    while error is not None:
        if isinstance(error, ConnectionRefusedError):
            return True
        error = error.__context__
    return False


class Program:
    """One start of the loader. `transport` has the `send`, `load` and `save` of `Http`."""

    def __init__(self, parts, environment, transport):
        self.parts, self.transport = parts, transport
        self.client = CLIENTS[parts["client"]](environment["API_URL"])
        self.run_id = environment["CHSIM_RUN_ID"]

    def run(self):
        """Return None on success, or else the message with which the program exits."""
        try:
            if self.parts["flow"] == "inbox":
                self.drain_inbox()
            elif not self.transport.load("done"):
                self.export_pages()
                self.transport.save("done", "yes")
        except GaveUp as error:
            return f"the insert failed: {error}"
        except RequestFailed as error:
            return f"the API failed: {error}"
        finally:
            self.client.close()

    def drain_inbox(self):
        while ids := self.request("inbox"):
            self.store(ids, progress=ids)

    def export_pages(self):
        first_page = int(self.transport.load("cursor") or 0)
        for page in range(first_page, sys.maxsize):
            try:
                ids = self.request(f"events?page={page}")
            except RequestFailed as error:
                if error.reaction == "raise":
                    raise
                print(f"page {page}: {error}", file=sys.stderr)
                if error.reaction == "skip":
                    continue
                ids = []
            if not ids:
                return
            self.store(ids, progress=page + 1)

    def store(self, ids, progress):
        if self.parts["progress"] == "before":
            self.record(progress)
        insert(self.parts, self.transport, Batch(ids))
        if self.parts["progress"] == "after":
            self.record(progress)

    def record(self, progress):
        if self.parts["flow"] == "inbox":
            self.request("inbox", json.dumps(progress).encode())
        elif self.parts["flow"] == "cursor":
            self.transport.save("cursor", str(progress))

    def request(self, resource, body=None):
        """Return the ids of the response. Raises RequestFailed."""
        attempts = ATTEMPTS if self.parts["retries"] == "many" else FEW_ATTEMPTS
        for _ in range(attempts):
            pause = BACKOFF_SECONDS
            try:
                response = self.client.send(f"/{self.run_id}/{resource}", body)
            except self.client.errors as error:
                problem, reaction = repr(error), self.reaction_to_error(error)
            else:
                if response.status == 200:
                    return json.loads(response.body)["ids"]
                problem, reaction = f"status {response.status}", self.reaction_to_status(response.status)
                if self.parts["wait"] == "retry-after":
                    pause = float(response.headers.get("Retry-After", pause))
            if reaction != "retry":
                raise RequestFailed(problem, reaction)
            sleep(pause)
        if self.parts["retries"] == "many":
            raise RequestFailed(problem, "raise")
        raise RequestFailed(problem, self.parts["retries"].removeprefix("few-then-"))

    def reaction_to_status(self, status):
        if status == 429 and self.parts["throttled"] != "same":
            return self.parts["throttled"]
        return self.parts["status"]

    def reaction_to_error(self, error):
        if is_refusal(error) and self.parts["refused"] != "same":
            return self.parts["refused"]
        return self.parts["connection"]


if __name__ == "__main__":
    sys.exit(Program(parts_named(sys.argv[1], PARTS), os.environ, Http(is_daemon=False)).run())

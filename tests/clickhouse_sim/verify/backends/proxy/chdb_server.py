"""A minimal HTTP interface to chdb, which is a current ClickHouse without Keeper. Prints its port."""

import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

from chdb.session import Session


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        given = dict(parse_qsl(urlsplit(self.path).query))
        sql = self.rfile.read(int(self.headers["Content-Length"])).decode()
        try:
            with lock:
                session.query(f"USE {given.get('database', 'main')}")
                status, body = 200, session.query(sql, given.get("default_format", "TSV")).bytes()
        except Exception as error:
            status, body = 500, str(error).encode()
        self.send_response(status)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


if __name__ == "__main__":
    session, lock = Session(sys.argv[1]), threading.Lock()
    session.query("CREATE DATABASE main ENGINE = Atomic")
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    print(server.server_port, flush=True)
    server.serve_forever()

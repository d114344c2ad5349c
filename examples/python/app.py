"""Notes in a SQLite database per tenant, behind "leasenode proxy --sqlite". See README.md."""

import json
import os
import re
import sqlite3
from contextlib import closing
from socketserver import ThreadingMixIn
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer, make_server


def application(environ, start_response):
    method, path = environ["REQUEST_METHOD"], environ["PATH_INFO"]
    if method not in ("GET", "POST") or not re.fullmatch("/tenants/[^/]+/notes", path):
        start_response("404 Not Found", [])
        return []

    # The file changes when the tenant moves, so each request opens the one that it is given.
    # The timeout waits for the write lock, which other threads and the proxy also take.
    with closing(sqlite3.connect(environ["HTTP_LEASENODE_DATABASE"], timeout=30)) as db:
        db.execute("PRAGMA synchronous = NORMAL")  # the proxy makes commits durable
        db.execute("CREATE TABLE IF NOT EXISTS notes (body TEXT NOT NULL)")

        if method == "POST":
            body = environ["wsgi.input"].read(int(environ.get("CONTENT_LENGTH") or 0))
            db.execute("INSERT INTO notes VALUES (?)", [body.decode()])
            db.commit()
            start_response("204 No Content", [])
            return []

        notes = [body for (body,) in db.execute("SELECT body FROM notes ORDER BY rowid")]
        start_response("200 OK", [("Content-Type", "application/json")])
        return [json.dumps(notes).encode()]


class Server(ThreadingMixIn, WSGIServer):
    request_queue_size = 1024  # the default of 5 drops connections in a burst


class Handler(WSGIRequestHandler):
    def log_request(self, code, size=None):
        pass  # the proxy's health checks would fill the log


if __name__ == "__main__":
    make_server("127.0.0.1", int(os.environ["PORT"]), application, Server, Handler).serve_forever()

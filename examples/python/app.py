"""Notes in a SQLite database per tenant, behind "leasenode proxy --sqlite". See README.md."""

import json
import os
import re
import sqlite3
from contextlib import closing
from socketserver import ThreadingMixIn
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer, make_server


def set_up(db):
    # The proxy makes commits durable, so SQLite need not sync each one.
    db.execute("PRAGMA synchronous = NORMAL")
    db.execute("CREATE TABLE IF NOT EXISTS notes (body TEXT NOT NULL)")


def add_note(db, body):
    db.execute("INSERT INTO notes VALUES (?)", [body])
    db.commit()


def list_notes(db):
    rows = db.execute("SELECT body FROM notes ORDER BY rowid")
    return [row[0] for row in rows]


def read_body(environ):
    length = int(environ.get("CONTENT_LENGTH") or 0)
    return environ["wsgi.input"].read(length).decode()


def application(environ, start_response):
    method = environ["REQUEST_METHOD"]
    is_notes = re.fullmatch("/tenants/[^/]+/notes", environ["PATH_INFO"])
    if not is_notes or method not in ("GET", "POST"):
        start_response("404 Not Found", [])
        return []

    # The proxy names the tenant's database in the Leasenode-Database header. The file changes when
    # the tenant moves, so each request opens the one that it is given.
    path = environ["HTTP_LEASENODE_DATABASE"]

    # The timeout waits for the write lock, which other threads also take.
    with closing(sqlite3.connect(path, timeout=30)) as db:
        set_up(db)

        if method == "POST":
            body = read_body(environ)
            add_note(db, body)
            start_response("204 No Content", [])
            return []

        notes = list_notes(db)
        start_response("200 OK", [("Content-Type", "application/json")])
        return [json.dumps(notes).encode()]


class Server(ThreadingMixIn, WSGIServer):
    """Serves each request on its own thread."""

    request_queue_size = 1024  # the default of 5 drops connections in a burst


class Handler(WSGIRequestHandler):
    def log_request(self, code, size=None):
        pass  # the proxy's health checks would fill the log


if __name__ == "__main__":
    port = int(os.environ["PORT"])  # chosen by the proxy
    server = make_server("127.0.0.1", port, application, Server, Handler)
    server.serve_forever()

"""Serves the notes of all the harness's keys from one database, behind "leasenode proxy --key main"."""

import os
import sqlite3
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

db = sqlite3.connect(
    os.environ["LEASENODE_DATABASE"], timeout=30, isolation_level=None, check_same_thread=False
)
db.executescript("PRAGMA synchronous = OFF; CREATE TABLE IF NOT EXISTS notes (path, body)")
db_lock = threading.Lock()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        with db_lock:
            rows = db.execute("SELECT body FROM notes WHERE path = ?", [self.path]).fetchall()
        self.respond(" ".join(body for (body,) in rows).encode())

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        with db_lock:
            db.execute("INSERT INTO notes VALUES (?, ?)", [self.path, body])
        self.respond(b"")

    def respond(self, body: bytes) -> None:
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_OPTIONS = do_GET


ThreadingHTTPServer.request_queue_size = 1024
ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()

"""Serves notes as the examples do, but a POST only sets an alarm, whose handler adds the note.

A GET also shows the notes whose alarms are still to come. So the harness reports an alarm that takes effect twice as a
repeated write, and one that is lost, or overdue for longer than any fault lasts, as a lost write.
"""

import os
import random
import sqlite3
import sys
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

MAX_DELAY = 8  # seconds; most tenants are asleep by then
MAX_LATENESS = 45


def connect(path: str) -> sqlite3.Connection:
    db = sqlite3.connect(path, timeout=30, isolation_level=None)
    db.executescript("""
        PRAGMA synchronous = OFF;
        CREATE TABLE IF NOT EXISTS leasenode_alarms (id INTEGER PRIMARY KEY AUTOINCREMENT, at, body);
        CREATE TABLE IF NOT EXISTS notes (id, body)""")
    return db


def ring(db: sqlite3.Connection) -> None:
    now = time.time()
    db.execute("BEGIN IMMEDIATE")
    db.execute("INSERT INTO notes SELECT id, body FROM leasenode_alarms WHERE at <= ?", [now])
    rung = db.execute("DELETE FROM leasenode_alarms WHERE at <= ?", [now]).rowcount
    db.execute("COMMIT")
    if rung:
        print("an alarm has rung", file=sys.stderr)


def notes(db: sqlite3.Connection) -> list[str]:
    rows = db.execute(
        "SELECT id, body FROM notes UNION ALL SELECT id, body FROM leasenode_alarms WHERE at > ? ORDER BY id",
        [time.time() - MAX_LATENESS],
    )
    return [body for _, body in rows]


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"] or 0)).decode()
        result: list[str] = []
        if path := self.headers["Leasenode-Database"]:
            with closing(connect(path)) as db:
                if self.headers["Leasenode-Event"] == "alarm":
                    ring(db)
                elif self.command == "POST":
                    at = time.time() + random.uniform(0, MAX_DELAY)
                    db.execute("INSERT INTO leasenode_alarms VALUES (NULL, ?, ?)", [at, body])
                else:
                    result = notes(db)
        response = " ".join(result).encode()
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(response)))
        self.end_headers()
        self.wfile.write(response)

    do_POST = do_OPTIONS = do_GET


ThreadingHTTPServer.request_queue_size = 1024
ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()

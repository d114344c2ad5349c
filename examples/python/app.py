"""A counter per tenant, behind "leasenode proxy". Usage: python3 app.py DATABASE"""

import os
import sqlite3
import sys
import threading
from socketserver import ThreadingMixIn
from wsgiref.simple_server import WSGIServer, make_server

db = sqlite3.connect(sys.argv[1], isolation_level=None, check_same_thread=False)
db.execute("CREATE TABLE IF NOT EXISTS counters (key TEXT PRIMARY KEY, epoch INTEGER, value INTEGER)")
counters = {}  # cached values, by key and epoch
lock = threading.Lock()  # makes a stop wait for the request in progress


def start(key, epoch, forgotten):
    # Raising the epoch fences former owners, so the value is safe to cache.
    rows = db.execute(
        """INSERT INTO counters VALUES (:key, :epoch, 0) ON CONFLICT (key) DO UPDATE
           SET epoch = :epoch, value = CASE WHEN epoch > :forgotten THEN value ELSE 0 END
           WHERE epoch < :epoch RETURNING value""",
        {"key": key, "epoch": epoch, "forgotten": forgotten},
    ).fetchall()
    if not rows:
        return "503 Service Unavailable", ""
    counters[key, epoch] = rows[0][0]
    return "200 OK", ""


def increment(key, epoch):
    value = counters.pop((key, epoch), None)  # a failed write leaves nothing cached
    update = "UPDATE counters SET value = ? WHERE key = ? AND epoch = ?"
    if value is None or db.execute(update, (value + 1, key, epoch)).rowcount == 0:
        return "421 Misdirected Request", ""  # the proxy restarts the key at a new epoch
    counters[key, epoch] = value + 1
    return "200 OK", str(value + 1)


def handle(environ):
    key, event = environ.get("HTTP_LEASENODE_KEY"), environ.get("HTTP_LEASENODE_EVENT")
    if key is None or environ["REQUEST_METHOD"] != "POST":
        return "404 Not Found", ""
    epoch = int(environ["HTTP_LEASENODE_EPOCH"])
    with lock:
        if event == "start":
            return start(key, epoch, int(environ["HTTP_LEASENODE_FORGOTTEN_AT_EPOCH"]))
        if event == "stop":
            counters.pop((key, epoch), None)
            return "200 OK", ""
        return increment(key, epoch)


def application(environ, start_response):
    status, body = handle(environ)
    start_response(status, [("Content-Type", "text/plain")])
    return [body.encode()]


class Server(ThreadingMixIn, WSGIServer):
    request_queue_size = 1024  # many keys start together after a takeover


make_server("127.0.0.1", int(os.environ.get("PORT", 3000)), application, Server).serve_forever()

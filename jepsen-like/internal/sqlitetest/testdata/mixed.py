"""Serves notes as the examples do, but makes another kind of write along with each.

Each note is committed with the digest of the table "ballast". A database that differs from its last digest, or that SQLite
finds corrupt, shows no notes and drops new ones, which the harness reports as lost writes.
"""

import hashlib
import os
import sqlite3
import subprocess
import sys
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def insert(rows, size):
    return (
        f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) "
        f"INSERT INTO ballast (v) SELECT randomblob({size}) FROM n"
    )


# This program dies with uncommitted pages in the WAL.
CRASH = f"""import os, sqlite3, sys
db = sqlite3.connect(sys.argv[1], timeout=30)
db.executescript("PRAGMA cache_size = 20; BEGIN IMMEDIATE; {insert(1, 2000000)}")
os._exit(0)"""
# A tenant goes through these in turn: the statements in the note's transaction, and one that follows it.
WRITES = [
    ([insert(100, 5000)], "PRAGMA wal_checkpoint(PASSIVE)"),
    (["CREATE INDEX by_value ON ballast (substr(v, 1, 30))"], CRASH),
    ([insert(2, 1100000)], ""),
    (
        ["SAVEPOINT s", insert(150, 5000), "ROLLBACK TO s", insert(3, 100)],
        "PRAGMA wal_checkpoint(RESTART)",
    ),
    (["DELETE FROM ballast WHERE id % 2 = 0 OR length(v) > 5000"], "PRAGMA incremental_vacuum"),
    (["UPDATE ballast SET v = randomblob(length(v)) WHERE id % 3 = 0"], "VACUUM"),
    (["DROP INDEX by_value"], "PRAGMA wal_checkpoint(FULL)"),
    (["DELETE FROM ballast WHERE id > 5"], "VACUUM"),
    ([insert(1, 3000)], "PRAGMA wal_checkpoint(TRUNCATE)"),
]
# Only notes are written before and between the rounds, which keeps the load low, and short-lived tenants small.
WRITES[:0] = [([], "")] * 40


def connect(path):
    db = sqlite3.connect(path, timeout=30, isolation_level=None)
    db.executescript(
        "PRAGMA synchronous = OFF; PRAGMA cache_size = 20"
    )  # large transactions spill into the WAL
    return db


def digest(db):
    result = hashlib.sha1()
    for row, value in db.execute("SELECT id, v FROM ballast ORDER BY id"):
        result.update(b"%d " % row + value)
    return result.hexdigest()


def start(db, key):
    number = int(key[1:3])  # the harness's keys are like k07x3fa9
    db.executescript(f"""
        PRAGMA page_size = {[512, 1024, 4096, 65536][number % 4]}; PRAGMA auto_vacuum = {number % 3};
        CREATE TABLE IF NOT EXISTS notes (body, digest); CREATE TABLE IF NOT EXISTS ballast (id INTEGER PRIMARY KEY, v)""")


def notes(db):
    """Returns None if the content is wrong."""
    try:
        rows = db.execute("SELECT body, digest FROM notes ORDER BY rowid").fetchall()
        if db.execute("PRAGMA integrity_check").fetchone() == ("ok",) and (
            not rows or rows[-1][1] == digest(db)
        ):
            return [body for body, _ in rows]
    except sqlite3.DatabaseError as error:
        if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_CORRUPT:
            raise
    print("the database has wrong content", file=sys.stderr)


def add_note(db, path, body):
    db.execute("BEGIN IMMEDIATE")
    if (earlier := notes(db)) is None:
        return
    statements, afterward = WRITES[len(earlier) % len(WRITES)]
    for statement in statements:
        db.execute(statement)
    db.execute("INSERT INTO notes VALUES (?, ?)", [body, digest(db)])
    db.execute("COMMIT")
    if afterward == CRASH:
        subprocess.run([sys.executable, "-Sc", CRASH, path], check=True)
    else:
        db.executescript(afterward)
    if len(earlier) == len(WRITES):
        print("a tenant has had every kind of write", file=sys.stderr)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        path, event, result = (
            self.headers["Leasenode-Database"],
            self.headers["Leasenode-Event"],
            [],
        )
        body = self.rfile.read(int(self.headers["Content-Length"] or 0)).decode()
        if path and event != "stop":
            with closing(connect(path)) as db:
                if event == "start":
                    start(db, self.headers["Leasenode-Key"])
                elif self.command == "POST":
                    with writers.setdefault(
                        path, threading.Lock()
                    ):  # SQLite's own waiters poll, and can starve
                        add_note(db, path, body)
                else:
                    db.execute("BEGIN")
                    result = notes(db) or []
        response = " ".join(result).encode()
        self.send_response_only(200)
        self.send_header("Content-Length", len(response))
        self.end_headers()
        self.wfile.write(response)

    do_POST = do_OPTIONS = do_GET


writers = {}
ThreadingHTTPServer.request_queue_size = 1024
ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()

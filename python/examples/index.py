"""Keeps a SQLite copy of the bucket `users`: index.py ADDRESSES FILE. It may be killed at any time."""

import sqlite3
import sys

import quorate

db = sqlite3.connect(sys.argv[2], timeout=60)
db.executescript("""
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS users (part INTEGER, key BLOB, value BLOB, listed INTEGER, PRIMARY KEY (part, key));
    CREATE TABLE IF NOT EXISTS feed (id INTEGER PRIMARY KEY, cursor TEXT);
""")
(cursor,) = db.execute("SELECT max(cursor) FROM feed").fetchone()

for page in quorate.Client(sys.argv[1]).bucket("users").feed(cursor):
    with db:  # The events and their cursor are one transaction.
        for event in page.events:
            part = event.partition
            if event.kind == "reset":
                db.execute("UPDATE users SET listed = 0 WHERE part = ?", [part])
            elif event.kind == "listed":
                db.execute("DELETE FROM users WHERE part = ? AND NOT listed", [part])
            elif event.kind == "key" and event.read.kind == "value" and (values := event.read.values):
                db.execute("REPLACE INTO users VALUES (?, ?, ?, 1)", [part, event.key, values[-1]])
            else:
                db.execute("DELETE FROM users WHERE part = ? AND key = ?", [part, event.key])
        db.execute("REPLACE INTO feed VALUES (1, ?)", [page.cursor])

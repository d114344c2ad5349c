"""One replica at a time writes to PostgreSQL. Usage: worker.py OWNER DSN ENDPOINT..."""

import signal
import sys

import leasenode
import psycopg

# Raises the key's epoch, or affects no row if a newer owner has written. The row stays locked until
# the transaction ends, so no newer owner can write between this check and the commit.
FENCE = """
    INSERT INTO fences (key, epoch) VALUES (%s, %s)
    ON CONFLICT (key) DO UPDATE SET epoch = excluded.epoch WHERE fences.epoch <= excluded.epoch
"""


class StaleEpochError(Exception):
    """A newer owner has written to the database."""


def write_result(db: psycopg.Connection, lease: leasenode.Lease) -> None:
    """Writes one row, unless a newer owner has written."""
    with db.transaction():
        fence = db.execute(FENCE, (lease.key, lease.epoch))
        if fence.rowcount == 0:
            raise StaleEpochError(f"the database rejected epoch {lease.epoch}")
        db.execute("INSERT INTO results (epoch) VALUES (%s)", (lease.epoch,))


def work(dsn: str, lease: leasenode.Lease) -> None:
    """Writes rows for as long as this replica holds the lease."""
    with psycopg.connect(dsn, autocommit=True) as db:
        # Without this timeout, a replica that freezes in a transaction would block its successor.
        db.execute("SET idle_in_transaction_session_timeout = '10s'")

        # lease.wait sleeps, and returns True as soon as the work must stop.
        while not lease.wait(0.2):
            write_result(db, lease)
            print(f"wrote at epoch {lease.epoch}", flush=True)


def exit_on_signal(signum, frame) -> None:
    # sys.exit raises an exception, so holder.run releases the lease on the way out.
    sys.exit()


def main(owner: str, dsn: str, *endpoints: str) -> None:
    signal.signal(signal.SIGTERM, exit_on_signal)
    with leasenode.Client(endpoints) as client, leasenode.Holder(client, owner=owner) as holder:
        # Wait for the key, and call work. If the lease is lost, wait for the key again.
        holder.run("results/writer", lambda lease: work(dsn, lease), reacquire=True)


if __name__ == "__main__":
    if len(sys.argv) < 4:
        sys.exit(__doc__)
    main(*sys.argv[1:])

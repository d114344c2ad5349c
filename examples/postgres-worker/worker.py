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


def work(dsn: str, lease: leasenode.Lease) -> None:
    with psycopg.connect(dsn, autocommit=True) as db:
        # Otherwise a replica that freezes in a transaction would block its successor.
        db.execute("SET idle_in_transaction_session_timeout = '10s'")
        while not lease.wait(0.2):
            with db.transaction():
                if db.execute(FENCE, (lease.key, lease.epoch)).rowcount == 0:
                    raise StaleEpochError(f"the database rejected epoch {lease.epoch}")
                db.execute("INSERT INTO results (epoch) VALUES (%s)", (lease.epoch,))
            print(f"wrote at epoch {lease.epoch}", flush=True)


def main(owner: str, dsn: str, *endpoints: str) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # unwinds, which releases the lease
    with leasenode.Client(endpoints) as client, leasenode.Holder(client, owner=owner) as holder:
        holder.run("results/writer", lambda lease: work(dsn, lease), reacquire=True)


if __name__ == "__main__":
    if len(sys.argv) < 4:
        sys.exit(__doc__)
    main(*sys.argv[1:])

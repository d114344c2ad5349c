"""The workload of `make chaos HOLDER=python`; docs/reference/write-a-client.md describes its output.

It repeatedly holds a key for two seconds, and meanwhile writes to a fenced resource. It reports
what it does in lines on stdout, from which the harness checks that no two owners overlap:

    held EPOCH FROM UNTIL KEY                 it owns the key in that interval
    released EPOCH AT KEY                     it has stopped, and will release the key
    fenced EPOCH AT KEY                       it has found that it no longer owns the key
    wrote EPOCH SEQ AT accepted|rejected KEY  the outcome of the key's write number SEQ

An argument makes it claim each lease for that many seconds too long, which the harness must detect.
"""

import contextlib
import fcntl
import os
import signal
import sys
import threading
import time

import leasenode

EXCESS_NS = int(float(sys.argv[1]) * 1e9) if len(sys.argv) > 1 else 0


def write(lease: leasenode.Lease) -> None:
    """Writes to the fenced resource, a shared file that lists the epoch of every attempt.

    A write counts as accepted unless the file already has a higher epoch.
    """
    path = os.path.join(os.environ["LEASENODE_RESOURCE"], lease.key.encode().hex())
    with open(path, "a+") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:  # a paused instance may have the lock
            return
        file.seek(0)
        epochs = [int(line) for line in file]
        print(lease.epoch, file=file, flush=True)
        decision = "accepted" if lease.epoch >= max(epochs, default=0) else "rejected"
        sequence = len(epochs) + 1
        print("wrote", lease.epoch, sequence, time.monotonic_ns(), decision, lease.key, flush=True)


def work(lease: leasenode.Lease) -> None:
    def report(event: str, *times: int) -> None:
        print(event, lease.epoch, *times, lease.key, flush=True)

    end = time.monotonic() + 2
    while time.monotonic() < end:
        # UNTIL counts from before the lease is read, and FROM is taken after that. So a pause
        # between these steps can only shorten the interval that is claimed.
        before = time.monotonic_ns()
        left = int(lease.remaining * 1e9)
        if not left:
            return report("fenced", before + EXCESS_NS)
        report("held", time.monotonic_ns(), before + left + EXCESS_NS)
        write(lease)
        lease.wait(0.05)
    report("released", time.monotonic_ns() + EXCESS_NS)


def exit_with_harness() -> None:
    sys.stdin.read()  # returns when the harness is gone
    os._exit(0)


signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
threading.Thread(target=exit_with_harness, daemon=True).start()
client = leasenode.Client()
holder = leasenode.Holder(client, owner=os.environ["LEASENODE_HOLDER"], ttl=2)
while True:
    with contextlib.suppress(leasenode.FencedError):
        holder.run(os.environ["LEASENODE_KEY"], work)

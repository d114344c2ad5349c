"""The workload of `make chaos HOLDER=python`; docs/guides/chaos-testing.md describes its output.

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
    """Writes to a fenced resource: a file with the token of every attempt."""
    with open(
        os.path.join(os.environ["LEASENODE_RESOURCE"], lease.key.encode().hex()), "a+"
    ) as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:  # a paused instance may have the lock
            return
        file.seek(0)
        tokens = [int(line) for line in file]
        print(lease.epoch, file=file, flush=True)
        decision = "accepted" if lease.epoch >= max(tokens, default=0) else "rejected"
        print(
            "wrote",
            lease.epoch,
            len(tokens) + 1,
            time.monotonic_ns(),
            decision,
            lease.key,
            flush=True,
        )


def work(lease: leasenode.Lease) -> None:
    def report(event: str, *times: int) -> None:
        print(event, lease.epoch, *times, lease.key, flush=True)

    end = time.monotonic() + 2
    while time.monotonic() < end:
        before = time.monotonic_ns()
        left = int(lease.remaining * 1e9)
        if not left:
            return report("fenced", before + EXCESS_NS)
        report("held", time.monotonic_ns(), before + left + EXCESS_NS)
        write(lease)
        lease.wait(0.05)
    report("released", time.monotonic_ns() + EXCESS_NS)


def exit_with_harness() -> None:
    sys.stdin.read()
    os._exit(0)


signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
threading.Thread(target=exit_with_harness, daemon=True).start()
client = leasenode.Client()
holder = leasenode.Holder(client, owner=os.environ["LEASENODE_HOLDER"], ttl=2)
print("leasenode-workload 1", flush=True)
while True:
    with contextlib.suppress(leasenode.FencedError):
        holder.run(os.environ["LEASENODE_KEY"], work)

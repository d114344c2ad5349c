"""Has the chaos harness judge whether holder.py stops in time. Make its modules as it says; in the root then:

    go run ./jepsen-like --workload-command 'python3 clients/python/judged.py'

docs/chaos.md describes the lines that this program prints. A number of seconds as its argument has
it believe for so much longer, which is a fault that the harness has to notice.
"""
import os, signal, sys, threading, time

import holder

too_long = int(float(sys.argv[1]) * 1e9) if len(sys.argv) > 1 else 0
key, owner = os.environ["LEASENODE_KEY"], os.environ["LEASENODE_HOLDER"]
cluster = holder.Cluster(os.environ["LEASENODE_ENDPOINTS"].split(","))
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))  # a lease that was not released runs out
threading.Thread(target=lambda: (sys.stdin.read(), os._exit(0)), daemon=True).start()  # the harness is gone


def tell(what, epoch, *moments):
    print(what, epoch, *moments, key, flush=True)


def work(lease):
    """Works for two seconds, or until the lease is not held any more."""
    end = time.monotonic() + 2
    while time.monotonic() < end:
        before = time.monotonic_ns()
        left = int(lease.remaining() * 1e9)
        if not left:
            tell("fenced", lease.epoch, before + too_long)
            return
        tell("held", lease.epoch, time.monotonic_ns(), before + left + too_long)
        time.sleep(0.02)
    tell("released", lease.epoch, time.monotonic_ns() + too_long)


print("leasenode-workload 1", flush=True)
while True:
    lease = holder.acquire(cluster, key, owner, ttl=2)
    work(lease)
    lease.release()

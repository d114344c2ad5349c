"""Checks that a holder works under gevent or eventlet. TestPythonUnderMonkeyPatching runs it.

Both libraries "monkey patch" Python's threads and sockets, replacing them with cooperative ones.
An application can do that early or late, and the holder must work either way.

Usage: green.py LIBRARY STAGE OTHER_CA_FILE

LIBRARY        gevent or eventlet
STAGE          when to patch: before the "import" of leasenode, before its first "use",
               or before the "rest" of the script
OTHER_CA_FILE  a CA that has not signed the node's certificate
"""

import importlib
import os
import sys
import time

library, patch_stage, other_ca_file = sys.argv[1:]


def patch_if_due(stage):
    if stage != patch_stage:
        return
    if library == "gevent":
        importlib.import_module("gevent.monkey").patch_all()
    else:
        importlib.import_module("eventlet").monkey_patch()


patch_if_due("import")
import asyncio

import leasenode

# A token function runs on a thread of its own. str is one that returns the empty token.
holder = leasenode.Holder(leasenode.Client(timeout=60, token=str), ttl=600)
distrustful = leasenode.Client(ca_file=other_ca_file, timeout=0.5)
lock = holder.lock(f"{library}/{patch_stage}")
epochs = []
patch_if_due("use")
lease = holder.acquire(f"{library}/{patch_stage}/kept")
patch_if_due("rest")


def work():
    with lock as held:
        time.sleep(0.01)  # ends only if the waiters yield
        epochs.append(held.epoch)


# Five greenlets take the lock in turn, each at a higher epoch.
greenlets = [sys.modules[library].spawn(work) for _ in range(5)]
for greenlet in greenlets:
    if library == "gevent":
        greenlet.get()
    else:
        greenlet.wait()
assert len(epochs) == 5 and epochs == sorted(set(epochs)), epochs
# The client's own event loop must not appear to run on the application's thread.
assert not asyncio._get_running_loop()

# The patched TLS code still verifies certificates.
try:
    sys.exit(f"accepted an untrusted certificate: {distrustful.get('key')}")
except leasenode.LeaseError:
    distrustful.close()

# Move the clock ahead by half of the TTL, so that a renewal is due. The loop never yields to other
# greenlets, so it ends only if the holder renews on a real thread.
real_clock = time.clock_gettime
time.clock_gettime = lambda which: real_clock(which) + 300
while lease.remaining < 300:
    lease.check()

# A forked child does not inherit the lease, but can take the lock. The parent carries on.
if (child := os.fork()) == 0:
    assert not lease.held
    work()
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
work()
assert holder.shutdown(60) == []

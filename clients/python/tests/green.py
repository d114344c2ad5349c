"""Uses a module-level holder under gevent or eventlet. Usage: green.py LIBRARY BEFORE OTHER_CA_FILE

The library patches before "import", before the first "use", or before the "rest".
"""

import importlib
import os
import sys
import time

name, before, other_ca_file = sys.argv[1:]


def reach(stage):
    if stage == before and name == "gevent":
        importlib.import_module("gevent.monkey").patch_all()
    elif stage == before:
        importlib.import_module("eventlet").monkey_patch()


reach("import")
import asyncio

import leasenode

holder = leasenode.Holder(leasenode.Client(timeout=60, token=str), ttl=600)
distrustful = leasenode.Client(ca_file=other_ca_file, timeout=0.5)
lock = holder.lock(f"{name}/{before}")
epochs = []
reach("use")
lease = holder.acquire(f"{name}/{before}/kept")
reach("rest")


def work():
    with lock as held:
        time.sleep(0.01)  # ends only if the waiters yield
        epochs.append(held.epoch)


for greenlet in [sys.modules[name].spawn(work) for _ in range(5)]:
    greenlet.get() if name == "gevent" else greenlet.wait()
assert len(epochs) == 5 and epochs == sorted(set(epochs)), epochs
assert not asyncio._get_running_loop()

try:
    sys.exit(f"accepted an untrusted certificate: {distrustful.get('key')}")
except leasenode.LeaseError:
    distrustful.close()

clock = time.clock_gettime
time.clock_gettime = lambda which: clock(which) + 300
while lease.remaining < 300:  # renewals continue although this greenlet never yields
    lease.check()

if (child := os.fork()) == 0:
    assert not lease.held
    work()
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
work()
assert holder.shutdown(60) == []

"""Finalizers, interrupts and exit must not block the client.

Most tests run PRELUDE and one of the scripts below in a new interpreter, which must exit with
status 0 instead of hanging. self.taken() then tells whether the cluster still has the key's lease.

An exit releases the remaining leases, but not if a thread or a child process could still be using
them.
"""

import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from support import TTL, URL, WAIT_TIMEOUT, Case, rejection

# Advancing the generator rows() once leaves it suspended inside a "with" block that holds the key.
PRELUDE = f"""
import gc, itertools, sys, leasenode
client, key = leasenode.Client([sys.argv[1]]), sys.argv[2]
holder = leasenode.Holder(client, owner="me", ttl={TTL})
def rows():
    with holder.lock(key):
        yield
"""

# A suspended generator is left in a reference cycle, and the garbage collector finalizes it on the
# client's own thread. Its block must release the key without waiting for that same thread.
COLLECT = """
gc.disable()
cycle = [rows()]
cycle.append(cycle)
next(cycle[0])
del cycle
client._runtime._loop.call_soon_threadsafe(gc.collect)
with holder.lock(key):
    pass
"""

# A thread is still working under the lease at exit. Like the threads of C extensions, it is unknown
# to the threading module.
FOREIGN_THREAD = """
import _thread, threading
working = threading.Event()
_thread.start_new_thread(holder.run, (key, lambda _: working.set() or threading.Event().wait()))
working.wait()
"""

# A daemonic child process is still running at exit. The test imports multiprocessing first, so its
# exit handler, which stops the child, runs only after that of leasenode.
CHILD = """
import time
holder.acquire(key)
multiprocessing.get_context("spawn").Process(target=time.sleep, args=(600,), daemon=True).start()
"""

# Ctrl-C can raise KeyboardInterrupt after any call to a C function. A profiler hook simulates that:
# round number "target" raises it after that many such calls in lease.wait.
INTERRUPT = """
def interrupt(frame, event, function):
    if event == "c_return" and next(calls) == target:
        raise KeyboardInterrupt
with holder.lock(key) as lease:
    for target in range(100):
        calls = itertools.count()
        try:
            sys.setprofile(interrupt)
            lease.wait(0.001)
            sys.setprofile(None)
        except KeyboardInterrupt:
            pass
"""

# Like INTERRUPT, but for entering and leaving a block. It continues until a round ends before its
# target, so every call has been interrupted once. A leaked lease would block the next round.
INTERRUPT_LOCK = """
def interrupt(frame, event, function):
    if event in ("call", "c_return") and next(calls) == target:
        raise KeyboardInterrupt
for target in itertools.count():
    calls = itertools.count()
    try:
        sys.setprofile(interrupt)
        with holder.lock(key, wait=60):
            pass
        sys.setprofile(None)
    except KeyboardInterrupt:
        pass
    if next(calls) < target:
        break
"""

# A signal handler runs from 0.05 s to 0.35 s, during which a wait of 0.2 s times out.
SLOW_HANDLER = """
import signal, time
signal.signal(signal.SIGALRM, lambda *_: time.sleep(0.3))
with holder.lock(key) as lease:
    signal.setitimer(signal.ITIMER_REAL, 0.05)
    assert not lease.wait(0.2)
"""

# Two processes agree in all that could make an ID predictable: the state of the library after its
# import, the seed, the time and the process ID. The parent goes on when its child has exited.
TWINS = """
import os, random, time, leasenode
if os.fork():
    assert os.wait()[1] == 0
random.seed(0)
time.time, time.time_ns, os.getpid = lambda: 1.0, lambda: 10**9, lambda: 1
"""

# One holder has a fixed owner name, and the other the default one.
REJECTED_ACQUIRES = """
for each in holder, leasenode.Holder(client, ttl=600):
    try:
        each.acquire(key)
    except leasenode.LeaseError as error:
        assert error.reason == "FORBIDDEN", error
"""


class InterpreterTest(Case):
    def execute(self, script, imports="", url=URL):
        command = [sys.executable, "-c", imports + PRELUDE + script, url, self.key]
        done = subprocess.run(command, capture_output=True, text=True, timeout=2 * WAIT_TIMEOUT)
        self.assertEqual(done.returncode, 0, done.stderr)

    def test_twin_processes_share_no_request_id_or_default_owner(self):
        """The cluster would take a repeated request for a retry, and give both processes one grant."""
        self.proxy.intercept = lambda _: rejection("FORBIDDEN")
        self.execute(REJECTED_ACQUIRES, imports=TWINS, url=self.proxy_url)
        acquires = [x.body for x in self.proxy.seen if "request_id" in x.body]
        self.assertEqual(len({x["request_id"] for x in acquires}), 4)
        self.assertEqual(len({x["owner"] for x in acquires}), 3)

    def test_exit_with_an_open_block(self):
        self.execute("suspended = rows(); next(suspended)")

    def test_exit_releases(self):
        self.execute(f"leasenode._runtime.RELEASE_TIMEOUT = {WAIT_TIMEOUT}; holder.acquire(key)")
        self.await_free()

    def test_exit_does_not_release_under_a_daemon_thread(self):
        self.execute(
            "import threading as t; holder.acquire(key); t.Thread(target=t.Event().wait, daemon=True).start()"
        )
        self.assertTrue(self.taken())

    def test_exit_does_not_release_under_a_foreign_thread(self):
        self.execute(FOREIGN_THREAD)
        self.assertTrue(self.taken())

    def test_exit_does_not_release_under_a_child_process(self):
        self.execute(CHILD, imports="import multiprocessing.util")
        self.assertTrue(self.taken())

    def test_interrupt_anywhere_in_lock(self):
        self.execute(INTERRUPT_LOCK)

    def test_wait_times_out_during_a_signal_handler(self):
        self.execute(SLOW_HANDLER)

    def test_block_collected_on_the_client_thread(self):
        self.execute(COLLECT)

    def test_interrupt_anywhere_in_wait(self):
        self.execute(INTERRUPT)
        self.assertFalse(self.taken())

    def test_close_with_a_full_executor(self):
        """The executor's only thread waits for the lease to end, so closing must not need it."""

        async def main():
            loop = asyncio.get_running_loop()
            loop.set_default_executor(ThreadPoolExecutor(1))
            async with self.client:
                lease = await self.holder.acquire_async(self.key)
                stopped = loop.run_in_executor(None, lease.wait, WAIT_TIMEOUT)
            self.assertTrue(await stopped)

        asyncio.run(main())

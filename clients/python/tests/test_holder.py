"""Tests a holder against a real node. Case, in support.py, provides:

self.holder, self.rival  two holders, with a TTL of 600 s
self.proxy.intercept     maps each request of self.holder to a reply, or to None to drop it
self.suspend(seconds)    advances the holders' clock, but neither timers nor the node's clock
self.fails(reason)       expects a LeaseError with that reason
self.taken()             whether self.key is held at the node; await_free waits until it is not
"""

import asyncio
import concurrent.futures
import math
import multiprocessing
import pickle
import queue
import subprocess
import sys
import threading
from unittest import mock

import leasenode
from support import TTL, URL, WAIT_TIMEOUT, Case, Exchange, Reply, eventually, rejection

# A program that forks while it holds a lease. The child must neither hold nor release that lease,
# and must get an owner name and a session of its own.
FORK = """
import gc, os, sys, time, leasenode
leasenode._timing.Timing.interval = 0.2
def session_of(client, key):
    while not (session := client.get(key).session):
        time.sleep(0.01)
    return session
def main(url, key):
    with leasenode.Client([url], timeout=60) as client, leasenode.Holder(client, ttl=600) as holder:
        with holder.lock(key) as lease:
            parent, session = holder.owner, session_of(client, key)
            if os.fork() == 0:
                assert not lease.held and lease.remaining == 0 and lease.wait()
                lease.release()
                assert client.cluster_id and holder.owner != parent
                with holder.lock(key + "/own") as own:
                    assert session_of(client, own.key) != session
                return
            assert os.wait()[1] == 0
            assert lease.held and client.get(key).session == session
main(*sys.argv[1:])
gc.collect()
"""


class HolderTest(Case):
    def test_held_error_names_the_owner(self):
        with self.holder.lock(self.key):
            for wait in 0, 0.3:
                with self.fails("LEASE_HELD") as caught:
                    self.rival.acquire(self.key, wait=wait)
        copy = pickle.loads(pickle.dumps(caught.exception))
        self.assertEqual(str(copy), str(caught.exception))
        self.assertEqual(copy.record.attributes, {"addr": "here"})
        self.await_free()

    def test_invalid_arguments(self):
        for call in (
            lambda: leasenode.Client("ftp://host"),
            lambda: leasenode.Client([URL], token="secret"),
            lambda: leasenode.Holder(self.client, owner="me", ttl=math.nan),
            lambda: leasenode.Holder(self.client, owner="me", ttl=1, margin=1),
            lambda: self.holder.lock(self.key, at_least=-1),
            lambda: self.holder.run(self.key, lambda _: asyncio.sleep(0)),
            lambda: self.holder.run(self.key, lambda _: (yield)),
            lambda: self.holder.run(self.key, print, reacquire=True, at_least=1),
            lambda: self.holder.acquire(self.key, wait=True),
            lambda: self.holder.scheduled(self.key, at_least=-1),
            lambda: leasenode.Client("host:1", ca_file="missing"),
            lambda: self.holder.acquire("\n", wait=math.inf),
        ):
            with self.fails("INVALID"):
                call()

    def test_every_call_checks_its_text_before_sending(self):
        calls = (
            ("key", self.client.get),
            ("key", lambda text: asyncio.run(self.client.get_async(text))),
            ("key", lambda text: self.client.watch(key=text)),
            ("prefix", lambda text: self.client.watch(prefix=text)),
            ("key", self.holder.lock),
            ("owner", lambda text: leasenode.Holder(self.client, owner=text)),
        )
        for field, call in calls:
            controls = () if field == "prefix" else ("a\n", "a\x85")
            for text in "caf\udce9", "é" * 257, b"a", *controls:
                with self.subTest(field=field, text=text), self.fails("INVALID") as caught:
                    call(text)
                self.assertEqual(caught.exception.metadata["field"], field)
        with self.fails("INVALID"):
            leasenode.Holder(self.client, attributes={"file": "caf\udce9"})
        self.assertEqual(self.proxy.seen, [])
        for key in "é" * 256, "a%2Fb+c d&e;f#g?h=%e9":
            self.assertEqual(self.client.get(key).key, key)

    def test_work_that_returns_an_unfinished_handle_fails(self):
        finish = threading.Event()
        pool = concurrent.futures.ThreadPoolExecutor()
        thread = threading.Thread(target=finish.wait)
        thread.start()
        child = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
        handles = [pool.submit(finish.wait), thread, child]
        try:
            for handle in [*handles, multiprocessing.Process()]:
                with self.fails("INVALID"):
                    self.holder.run(self.key, lambda _: handle)
        finally:
            finish.set()
            pool.shutdown()
            thread.join()
            child.communicate()
        for handle in handles:
            self.assertIs(self.holder.run(self.key, lambda _: handle), handle)

    def test_async_work_that_returns_a_task_fails(self):
        async def spawn(*_):
            return asyncio.create_task(asyncio.Event().wait())

        with self.fails("INVALID"):
            asyncio.run(self.holder.run_async(self.key, spawn))
        with self.fails("INVALID"):
            asyncio.run(self.holder.scheduled(self.key, at_least=1)(spawn)())

    def test_job_that_returns_a_coroutine_keeps_its_round(self):
        with self.fails("INVALID"):
            self.holder.scheduled(self.key, at_least=60)(lambda: asyncio.sleep(0))()
        self.assertTrue(self.taken())

    def test_async_work_may_return_an_awaitable_result(self):
        class Row:
            def __await__(self):
                yield

        async def create(_):
            return Row()

        self.assertIsInstance(asyncio.run(self.holder.run_async(self.key, create)), Row)

    def test_suspend_fences_at_the_next_check(self):
        with self.fails("FENCED"), self.holder.lock(self.key) as lease:
            self.proxy.intercept = lambda x: None if "renew" in x.path else x.forward()
            self.suspend(TTL * 0.8)
            self.assertRaises(leasenode.FencedError, lease.check)
        self.await_warning("not renewed in time")

    def test_renews_while_the_logger_and_the_event_loop_are_blocked(self):
        logging = threading.Event()

        def block_in_logger(_):
            logging.set()
            self.gate.wait()  # until the test ends

        self.handler.emit = block_in_logger

        async def main():
            lease = await self.holder.acquire_async(self.key)
            # A rejected renewal causes a warning. The waits below block the event loop.
            self.proxy.intercept = lambda _: rejection("FORBIDDEN")
            self.suspend(TTL / 2)
            self.assertTrue(logging.wait(WAIT_TIMEOUT))
            self.assertTrue(lease.held)
            self.proxy.intercept = Exchange.forward
            eventually(lambda: lease.remaining > TTL / 2)

        asyncio.run(main())

    def test_lost_lease_cancels_an_async_block(self):
        async def main():
            with self.fails("FENCED") as caught:
                async with self.holder.lock(self.key):
                    self.proxy.intercept = lambda _: Reply(
                        200, {}, {"results": [rejection("LEASE_LOST").body]}
                    )
                    self.suspend(TTL / 2)
                    await asyncio.Event().wait()
            self.assertEqual(caught.exception.fence_reason, "lease_lost")
            self.assertEqual(asyncio.current_task().cancelling(), 0)

        asyncio.run(main())
        self.await_warning("lease_lost")

    def test_cancelled_acquire_releases_an_undelivered_grant(self):
        async def main():
            task = asyncio.create_task(self.holder.acquire_async(self.key, at_least=TTL))
            await asyncio.sleep(0)
            # This blocks the event loop, so the grant arrives, but the task cannot receive it.
            eventually(lambda: self.holder._core._grants)
            task.cancel()
            await asyncio.wait([task])

        asyncio.run(main())
        self.await_free()

    def test_run_resumes_at_the_same_epoch(self):
        epochs = queue.Queue()

        def work(lease):
            epochs.put(lease.epoch)
            lease.wait()  # until the lease is fenced, or the holder shuts down

        running = self.threads.submit(self.holder.run, self.key, work, reacquire=True)
        self.assertEqual(epochs.get(), 1)
        self.suspend(TTL)
        self.assertEqual(epochs.get(), 1)
        self.holder.shutdown(WAIT_TIMEOUT)
        running.result()
        self.await_free()

    def test_shutdown_does_not_release_under_running_work(self):
        with self.fails("FENCED"), self.holder.lock(self.key) as lease:
            waiter = self.threads.submit(self.holder.acquire, self.key, wait=math.inf)
            unreleased = self.threads.submit(self.holder.shutdown, 0.1).result()
            self.assertEqual([record.key for record in unreleased], [self.key])
            self.assertIsInstance(waiter.exception(), leasenode.ClosedError)
            self.assertFalse(lease.held)
            self.assertTrue(self.taken())

    def test_shutdown_frees_the_key_of_an_acquired_lease_in_a_block(self):
        lease = self.holder.acquire(self.key)
        with lease:
            shutdown = self.threads.submit(self.holder.shutdown, WAIT_TIMEOUT)
            lease.wait()
        self.assertEqual(shutdown.result(), [])
        self.assertFalse(self.taken())

    def test_shutdown_frees_the_key_of_a_lease_that_was_never_returned(self):
        def shut_down_first(caller, grant):
            self.assertEqual(self.holder.shutdown(WAIT_TIMEOUT), [])
            return deliver(caller, grant)

        deliver = leasenode._lease.Caller._deliver
        with mock.patch("leasenode._lease.Caller._deliver", shut_down_first):
            self.assertFalse(self.holder.acquire(self.key).held)
        self.assertFalse(self.taken())

    def test_close_fences_and_releases_nothing(self):
        lease = self.holder.acquire(self.key)
        waiter = self.threads.submit(self.holder.acquire, self.key, wait=math.inf)
        eventually(lambda: "wait_ms" in self.proxy.seen[-1].body)
        self.client.close()
        self.assertIsInstance(waiter.exception(), leasenode.ClosedError)
        self.assertFalse(lease.held)
        self.assertTrue(self.taken())

    def test_at_least_outlasts_the_release(self):
        with self.holder.lock(self.key, at_least=10 * TTL) as lease:
            self.assertLessEqual(lease.remaining, TTL * 0.8)
        self.assertFalse(lease.held)
        self.assertGreater(self.direct.get(self.key).remaining, 9 * TTL)

    def test_release_after_at_least(self):
        with self.holder.lock(self.key, at_least=100):
            self.suspend(101)
        self.await_free()

    def test_forked_child_holds_and_releases_nothing(self):
        done = subprocess.run(
            [sys.executable, "-c", FORK, URL, self.key], capture_output=True, text=True
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertNotIn("Unclosed", done.stderr)

    def test_reacquire_fails_when_the_permission_is_revoked(self):
        def work(_):
            self.proxy.intercept = lambda _: rejection("FORBIDDEN")
            self.suspend(TTL)

        # If an attempt has had no response in time, the rejection follows an unknown outcome.
        with self.assertRaisesRegex(leasenode.LeaseError, "FORBIDDEN"):
            self.holder.run(self.key, work, reacquire=True)


class FrozenTimeTest(Case):
    """Replaces the same clock as freezegun."""

    def test_holder_renews(self):
        holder = leasenode.Holder(self.client, ttl=TTL)
        with mock.patch("time.monotonic", lambda: 1.6e9):
            lease = holder.acquire(self.key)
            self.suspend(TTL / 2)
            for _ in range(WAIT_TIMEOUT * 100):  # eventually() needs the frozen clock
                if lease.remaining > TTL / 2 or lease.wait(0.01):
                    break
            self.assertGreater(lease.remaining, TTL / 2)

    def test_call_times_out(self):
        self.disconnect()
        client = self.connect(self.proxy_url, timeout=0.1)
        with mock.patch("time.monotonic", lambda: 1.6e9), self.fails("UNAVAILABLE"):
            client.get(self.key)

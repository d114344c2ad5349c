"""Many callers, callers that give up, and the forms in which they hold keys.

self.holder reaches a real node through self.proxy. self.rival (another holder) and self.direct (a
client) bypass it. The proxy records each request in proxy.seen, and passes it to proxy.intercept,
which returns the reply, or None to disconnect. self.gate is an Event that is set when the test
ends, at the latest. The builtins id and print stand in for work whose content does not matter.
"""

import asyncio
import gc
import os
from unittest import mock

import leasenode
from leasenode._credentials import Token
from support import TTL, URL, WAIT_TIMEOUT, Case, Exchange, eventually, rejection


class CallerTest(Case):
    def withhold_response(self, exchange):
        """Lets the node execute a request, but only disconnects when the gate opens."""
        exchange.forward()
        self.gate.wait()

    def test_defaults_come_from_the_environment(self):
        with mock.patch.dict(
            os.environ, LEASENODE_ENDPOINTS=URL.removeprefix("http://"), LEASENODE_TIMEOUT="1m30s"
        ):
            holder = leasenode.Holder()
        with holder:
            self.assertEqual(holder._client._timeout, 90)
            holder.acquire(self.key, ttl=TTL)
            record = self.direct.get(self.key)
            self.assertRegex(record.owner, rf":{os.getpid()}:\w+$")
            self.assertGreater(record.remaining, 10)

    # Ten tasks wait for a key that the rival holds. Only one of them may send requests, and they
    # must get the key in the order of their arrival.
    def test_waiters_share_a_lock_and_a_request_in_order(self):
        lock = self.holder.lock(self.key)
        order = []
        lease = self.rival.acquire(self.key)

        async def wait(number):
            async with lock:
                order.append(number)

        async def main():
            waiters = asyncio.gather(*map(wait, range(10)))
            await asyncio.to_thread(eventually, lambda: len(self.proxy.seen) > 1)
            self.assertEqual(len({x.body["request_id"] for x in self.proxy.seen}), 1)
            await lease.release_async()
            await waiters

        asyncio.run(main())
        self.assertEqual(order, list(range(10)))

    # The proxy holds the first request until all 100 callers have arrived. They must then share
    # responses, instead of sending a request each.
    def test_concurrent_acquires_share_a_rejection(self):
        self.rival.acquire(self.key)
        self.proxy.intercept = lambda x: self.gate.wait() and x.forward()

        async def main():
            acquires = asyncio.gather(
                *(self.holder.acquire_async(self.key) for _ in range(100)), return_exceptions=True
            )
            await asyncio.to_thread(eventually, lambda: len(self.holder._core._claims) == 100)
            self.gate.set()
            return {error.record.owner for error in await acquires}

        self.assertEqual(asyncio.run(main()), {"rival"})
        self.assertLessEqual(len({x.body["request_id"] for x in self.proxy.seen}), 2)

    def test_shared_lock_keeps_overlapping_blocks_apart(self):
        """Generators hold two blocks open. Leaving the old one must not release the new lease."""
        lock = self.holder.lock(self.key)

        def block():
            with lock as lease:
                yield lease

        old = block()
        new = block()
        next(old).release()  # enters the old block, and releases its lease early
        lease = next(new)
        self.threads.submit(old.close).result()  # leaves the old block, on another thread
        self.assertTrue(lease.held)
        new.close()
        self.assertFalse(lease.held)

    def test_shared_lock_keeps_overlapping_blocks_of_one_task_apart(self):
        lock = self.holder.lock(self.key)

        async def block():
            async with lock as lease:
                yield lease

        async def main():
            old = block()
            await (await anext(old)).release_async()
            async with lock as lease:
                await old.aclose()
                self.assertTrue(lease.held)

        asyncio.run(main())

    def test_nested_lock_fails(self):
        with self.holder.lock(self.key), self.fails("INVALID"), self.holder.lock(self.key):
            pass

    def test_nested_run_fails(self):
        def nested(_):
            with self.fails("INVALID"):
                self.holder.run(self.key, id)

        async def nested_async(_):
            with self.fails("INVALID"):
                await self.holder.run_async(self.key, nested_async)

        self.holder.run(self.key, nested)
        asyncio.run(self.holder.run_async(self.key, nested_async))
        with self.holder.acquire(self.key) as lease:
            nested(lease)

    # The blocking "with" would stop the event loop, so the task that holds the key could never end.
    def test_blocking_lock_fails_if_it_would_stop_the_holding_task(self):
        async def contend():
            with self.fails("INVALID"), self.holder.lock(self.key):
                pass

        async def main():
            async with self.holder.lock(self.key):
                await asyncio.create_task(contend())

        asyncio.run(main())

    def test_lease_is_a_context_manager(self):
        async def main():
            async with await self.holder.acquire_async(self.key, wait=WAIT_TIMEOUT) as lease:
                lease.check()

        with self.holder.acquire(self.key) as lease:
            lease.check()
        asyncio.run(main())
        self.await_free()
        with self.fails("FENCED"), lease:
            self.fail("entered a released lease")

    # Another thread enters a lease that is already in a block. That must fail without releasing it.
    def test_second_block_does_not_release_the_lease_of_the_first(self):
        for hold in self.holder.acquire, self.holder.lock:
            with hold(self.key, wait=WAIT_TIMEOUT) as lease:
                error = self.threads.submit(lease.__enter__).exception()
                self.assertTrue(self.taken())
                self.assertEqual(error.reason, "INVALID")

    def test_cancelled_acquire_releases_a_grant_whose_response_is_lost(self):
        async def main(wait):
            self.proxy.intercept = self.withhold_response
            task = asyncio.create_task(self.holder.acquire_async(self.key, wait=wait, at_least=TTL))
            await asyncio.to_thread(eventually, self.taken)
            task.cancel()
            await asyncio.wait([task])
            self.proxy.intercept = Exchange.forward

        for wait in 0, TTL:
            asyncio.run(main(wait))
            self.await_free()

    # A poll is an acquire that waits in the key's queue. The proxy keeps it open after the holder
    # has left, so it could still be granted. The shutdown must replace it with a poll of 1 ms.
    def test_abandoned_wait_displaces_a_poll_that_a_proxy_keeps_open(self):
        self.rival.acquire(self.key)
        self.threads.submit(self.holder.acquire, self.key, wait=TTL)
        eventually(lambda: len(self.proxy.seen) > 1)
        self.holder.shutdown(WAIT_TIMEOUT)
        waited = {x.body["wait_ms"]: x.body.get("waited_ms", 0) for x in self.proxy.seen}
        # Of two polls with one request ID, the cluster keeps the one with the higher waited_ms. So
        # no other poll may have a higher one than the poll of 1 ms.
        self.assertEqual(waited[1], max(waited.values()))

    def test_shutdown_does_not_wait_for_its_own_block(self):
        with self.assertRaises(leasenode.FencedError), self.holder.lock(self.key):
            self.holder.shutdown(TTL)
            self.assertTrue(self.taken())
        self.await_free()

    def test_shutdown_in_work_does_not_warn_of_its_own_lease(self):
        with self.fails("FENCED"):
            self.holder.run(self.key, lambda _: self.holder.shutdown(TTL))
        self.await_free()

        # Warnings are delivered in order, so any earlier one arrives before this one.
        self.client._runtime.warn("end of the test")
        self.await_warning("end of the test")
        self.assertNotIn("not released", " ".join(self.warnings))

    def test_shutdown_in_work_warns_of_other_leases(self):
        other = self.holder.acquire(self.key + "/other")
        with self.fails("FENCED"), self.holder.lock(self.key):
            self.proxy.intercept = lambda _: rejection("FORBIDDEN")
            self.holder.shutdown(TTL)
        self.await_warning(f"1 lease(s) were not released and will expire, such as {other.key!r}")

    # The task starts inside the block, but the block does not wait for it, so there is no deadlock.
    # An eager task factory makes it request the key while the block is still open.
    def test_detached_task_is_not_nested(self):
        async def follow_up():
            async with self.holder.lock(self.key):
                pass

        async def main():
            eager = getattr(asyncio, "eager_task_factory", None)  # new in Python 3.12
            asyncio.get_running_loop().set_task_factory(eager)
            async with self.holder.lock(self.key):
                task = asyncio.create_task(follow_up())
            await task

        asyncio.run(main())

    def test_acquire_waits_for_a_slow_cleanup(self):
        """The cancelled acquire was granted, so the next one must wait for that release."""

        def delay_releases(exchange):
            delay = 1.5 if "releases" in exchange.body else 0
            test_has_ended = self.gate.wait(delay)
            return None if test_has_ended else exchange.forward()

        async def main():
            self.proxy.intercept = self.withhold_response
            first = asyncio.create_task(self.holder.acquire_async(self.key))
            await asyncio.to_thread(eventually, lambda: self.proxy.seen and self.taken())
            first.cancel()
            await asyncio.wait([first])
            self.proxy.intercept = delay_releases
            await self.holder.acquire_async(self.key)

        self.rival.acquire(self.key).release()
        asyncio.run(main())

    # With RELEASE_TIMEOUT at 0, the block ends without waiting for its release. The release must
    # continue in the background, so that shutdown reports no unreleased leases.
    def test_release_outlasts_an_outage(self):
        with mock.patch("leasenode._core.RELEASE_TIMEOUT", 0), self.holder.lock(self.key):
            self.disconnect()
        eventually(lambda: "release" in self.proxy.seen[-1].path)
        self.proxy.intercept = Exchange.forward
        self.assertEqual(self.holder.shutdown(WAIT_TIMEOUT), [])
        self.assertFalse(self.taken())

    def test_release_outlasts_an_overload(self):
        lease = self.holder.acquire(self.key)
        # The proxy disconnects, which makes the outcome unknown, and then reports an overload.
        replies = [None, rejection("EXHAUSTED", retry_after_ms="1")]
        self.proxy.intercept = lambda x: replies.pop(0) if replies else x.forward()
        lease.release()
        self.assertFalse(self.taken())

    def test_scheduled_job_runs_once(self):
        def job(key):
            return leasenode.current_lease().key

        async def job_async(key):
            return job(key)

        # Each host is a decorator that takes the key from the job's argument. The first runs the
        # job, and at_least keeps the key taken. So the second skips it, and returns None.
        hosts = [
            holder.scheduled(lambda key: key, at_least=TTL) for holder in (self.holder, self.rival)
        ]
        self.assertEqual([host(job)(self.key) for host in hosts], [self.key, None])
        self.assertEqual(
            [asyncio.run(host(job_async)(self.key + "2")) for host in hosts], [self.key + "2", None]
        )
        self.assertRaises(LookupError, leasenode.current_lease)
        with self.fails("LEASE_HELD"):  # the job's own error is not a skipped round
            hosts[0](lambda _: self.holder.run(self.key, print, at_least=1))(self.key + "3")

    # The TTL is 600 s, but after the work, the key must stay taken only for about at_least.
    def test_at_least_below_the_ttl_frees_the_key(self):
        self.holder.run(self.key, id, at_least=100)
        eventually(lambda: 0 < self.direct.get(self.key).remaining < 102)

    # The first call of the function that provides the token hangs. A later call must replace it.
    def test_hung_token_call_is_replaced(self):
        calls = [self.gate.wait, lambda: "new"]
        token = Token(lambda: calls.pop(0)() if calls else "new")
        self.assertEqual(self.client._runtime.call(token.header), {"Authorization": "Bearer new"})

    def test_discovered_member_replaces_an_endpoint(self):
        with leasenode.Client(self.proxy_url, timeout=WAIT_TIMEOUT) as client:
            eventually(lambda: client.get(self.key) and client._transport.endpoints.members)
            self.disconnect()
            client.get(self.key)

    # A garbage-collected client must keep running until its last lease is released.
    def test_dropped_client_closes(self):
        client = leasenode.Client(URL, timeout=WAIT_TIMEOUT)
        lease = leasenode.Holder(client, ttl=TTL).acquire(self.key)
        runtime = client._runtime
        del client
        gc.collect()
        runtime.call(lambda: asyncio.sleep(0))
        lease.check()
        lease.release()
        eventually(lambda: runtime.closed)

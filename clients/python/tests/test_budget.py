"""Counts a client's requests and dials through failures, in simulated time."""

import asyncio
import contextlib
import json
import math
from collections import namedtuple
from types import SimpleNamespace
from unittest import mock

from leasenode import LeaseError
from leasenode._batches import release
from leasenode._call import Call
from leasenode._claim import Claim, Options
from leasenode._connections import Connections
from leasenode._core import Core
from leasenode._credentials import Token
from leasenode._grant import LOST
from leasenode._identity import Identity
from leasenode._request import Request
from leasenode._retry import Endpoints
from leasenode._runtime import Runtime
from leasenode._timing import Timing
from leasenode._transport import Transport
from leasenode._watch import Reader
from support import VirtualTime

Sent = namedtuple("Sent", "node path key dialed")
MESSAGE = (
    b'data: {"reset":false,"records":[],"synced":true,"now_ms":0,"events":[],"position":"1"}\n\n'
)


def lease(fields):
    record = {"key": "k", "owner": "o", "epoch": 1, "session": 0, "forgotten_at_epoch": 0}
    return record | {"evicted": False, "attributes": {}, "remaining_ms": 10_000} | fields


def failure(reason, **fields):
    return {"error": {"reason": reason, "message": "", "metadata": {}} | fields}


def serve(path, body):
    """Returns the response of a working cluster, in which keys that start with "busy" are held."""
    if body.get("key", "").startswith("busy"):
        return failure("LEASE_HELD", record=lease({"owner": "x"}))
    if body.get("key", "").startswith("rejected"):
        return failure("EXHAUSTED", metadata={"retry_after_ms": "100"})
    if path == "ping":
        return {}
    if path == "open-session" and body["owner"] == "standalone":
        return failure("INVALID")
    if path.endswith("-session"):
        return lease({"session": 1, "detachments": 0, "acknowledged": 0, "detached": []})
    if path.endswith("-batch"):
        items = body.get("renewals") or body["releases"]
        return {"results": [{"lease": lease(item)} for item in items]}
    return lease(body)


class Pool:
    """Stands in for an aiohttp.ClientSession with HTTP/1.1 connections to the nodes of a test."""

    def __init__(self, test):
        self.test = test
        self.connections = []

    def open_to(self, node):
        return [c for c in self.connections if c.node == node and not c.closed.is_set()]

    async def close(self):
        pass

    @contextlib.asynccontextmanager
    async def request(self, _method, url, **options):
        node, _, path = url.partition("/v1/")
        idle = [c for c in self.open_to(node) if not c.busy]
        body = options["json"] or {}
        self.test.sent.append(Sent(node, path, body.get("key", ""), dialed=not idle))
        if self.test.states[node] == "killed":
            raise OSError("refused")
        if not idle:
            idle.append(SimpleNamespace(node=node, dropped=False, closed=asyncio.Event()))
            idle[0].partitioned = False  # a load balancer has led to a node that cannot serve
            self.connections = [c for c in self.connections if not c.closed.is_set()] + idle
            self.test.connections += idle
        connection = idle[-1]
        connection.busy = True
        try:
            yield await self.respond(connection, path, body)
        except (asyncio.CancelledError, OSError):
            connection.closed.set()
            raise
        finally:
            connection.busy = False

    async def respond(self, connection, path, body):
        latency = 0 if path == "ping" else self.test.latency
        await self.delay(connection, latency + body.get("wait_ms", 10) / 1000)
        reply = failure("UNAVAILABLE") if connection.partitioned else serve(path, body)
        connection.path = path
        chunks = [MESSAGE] if path == "watch" else [b"", json.dumps(reply).encode()]

        async def readany():
            if chunks:
                return chunks.pop()
            await self.delay(connection, 4)
            return MESSAGE

        status = 503 if connection.partitioned else 409 if "error" in reply else 200
        return SimpleNamespace(status=status, headers={}, content=SimpleNamespace(readany=readany))

    async def delay(self, connection, seconds):
        """Returns after that time if the node responds, and raises if the connection is closed."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await connection.closed.wait()
        if connection.dropped or self.test.states[connection.node] == "frozen":
            await connection.closed.wait()
        if connection.closed.is_set():
            raise OSError("reset")


def count(connections, url, *, renewal):
    pool = connections._shared.get(renewal)
    return len(pool.open_to(url)) if pool else 0


class BudgetTest(VirtualTime):
    def setUp(self):
        self.states = dict.fromkeys("abc", "up")  # or "killed" or "frozen"
        self.latency = 0  # is added to each response of the leader
        self.sent = []
        self.connections = []
        self.tasks = []
        self.enterContext(mock.patch("leasenode._connections.new_pool", lambda: Pool(self)))
        self.enterContext(mock.patch.object(Connections, "count", count))
        runtime = Runtime()
        self.warnings = []
        runtime.warn = self.warnings.append
        endpoints = Endpoints("abc", runtime.warn)
        self.transport = Transport(runtime, endpoints, Identity(""), None, Token(""), True)

    def set(self, nodes, state):
        self.states |= dict.fromkeys(nodes, state)
        for connection in self.connections:
            if connection.node in nodes and state == "killed":
                connection.closed.set()

    def background(self, work):
        async def run():
            with contextlib.suppress(LeaseError):
                await work

        self.tasks.append(asyncio.create_task(run()))

    def acquire(self, core, key, wait=0):
        timing = Timing(ttl=10, margin=2)
        options = Options(key=key, wait=wait, at_least=0, timing=timing, on_hard_deadline=None)
        return core.acquire(Claim(options, scoped=False))

    async def watch(self):
        reader = Reader(self.transport, {})
        self.background(reader.run())
        while await reader.next():
            self.watched_at = self.now

    async def start(self, size):
        """Starts that many leases and waiters, and a watch, and lets the client settle."""
        self.core = Core(self.transport, {"owner": "o"}, 10)
        self.grants = [await self.acquire(self.core, str(i)) for i in range(size)]
        for i in range(size):
            self.background(self.acquire(self.core, f"busy{i}", math.inf))
        self.background(self.watch())
        await self.sent_in(20)

    async def sent_in(self, seconds):
        before = len(self.sent)
        await asyncio.sleep(seconds)
        return self.sent[before:]

    async def check_outage(self, state):
        await self.start(40)
        standalone = Core(self.transport, {"owner": "standalone"}, 10)
        grant = await self.acquire(standalone, "k")
        self.set("abc", state)
        free_polls = 40  # each waiter sends one before it notices the failure
        self.assertLessEqual(len(await self.sent_in(20)), free_polls + 22 + 20 + 2 * 7)

        for lost in self.grants[1:]:
            self.background(self.core.release(lost))
        self.background(Call(self.transport, Request("lease"), 590).run())
        self.background(self.acquire(standalone, "abandoned"))
        scheduled_renewals = 2 * 0.3 * 580
        self.assertLessEqual(len(await self.sent_in(580)), 580 + scheduled_renewals + 12)

        self.set("abc", "up")
        recovery = await self.sent_in(3)
        self.assertFalse(grant.fence() or self.grants[0].fence())
        self.assertGreaterEqual(sum(sent.path == "acquire" for sent in recovery), 40)

    def test_client_adds_a_request_per_second_while_all_nodes_are_killed(self):
        self.run_loop(self.check_outage("killed"))

    def test_client_adds_a_request_per_second_while_all_nodes_are_frozen(self):
        self.run_loop(self.check_outage("frozen"))

    def test_renewals_get_three_of_four_tokens(self):
        async def main():
            await self.start(40)
            self.set("abc", "killed")
            await self.sent_in(4)
            polls = sum(sent.path != "renew-session" for sent in await self.sent_in(20))
            self.assertIn(polls, range(4, 8))

        self.run_loop(main())

    def test_rejected_acquires_do_not_delay_a_retry(self):
        async def main():
            core = Core(self.transport, {"owner": "o"}, 60)
            for i in range(40):
                self.background(self.acquire(core, f"rejected{i}", math.inf if i % 2 else 0))
            self.assertLessEqual(len(await self.sent_in(10)), 40 + 16 + 10)
            self.set("a", "killed")
            await Call(self.transport, Request("lease"), 0.2).run()

        self.run_loop(main())

    async def check_failover(self, state):
        await self.start(1)
        stop = self.grants[0].stop
        self.set("a", state)
        moved = [
            sent for sent in await self.sent_in(15) if sent.node != "a" and sent.path != "ping"
        ]
        self.assertEqual([sent for sent in moved if sent.dialed], [])
        self.assertLessEqual(len(moved), 20)
        self.assertFalse(stop.done)
        self.assertGreater(self.watched_at, self.now - 5)

        self.set("a", "up")
        await self.sent_in(20)
        at_rest = [sent for sent in await self.sent_in(60) if sent.node == "a"]
        self.assertIn(len(at_rest), range(4, 9), "four connections, each used every 30 s")
        self.assertFalse(any(sent.dialed for sent in at_rest))

    def test_client_leaves_a_killed_node_without_a_dial(self):
        self.run_loop(self.check_failover("killed"))

    def test_client_leaves_a_frozen_node_without_a_dial(self):
        self.run_loop(self.check_failover("frozen"))

    def test_client_replaces_dropped_connections_before_its_lease_is_fenced(self):
        async def main():
            await self.start(1)
            stop = self.grants[0].stop
            for connection in self.connections:
                connection.dropped = True
            self.assertLessEqual(len(await self.sent_in(15)), 50)
            self.assertFalse(stop.done)
            self.assertGreater(self.watched_at, self.now - 5)

        self.run_loop(main())

    def test_rejected_acquires_do_not_delay_a_reconnection(self):
        async def main():
            await self.start(1)
            self.set("bc", "killed")
            for i in range(40):
                self.background(self.acquire(self.core, f"rejected{i}", math.inf))
            await self.sent_in(10)
            self.set("c", "up")
            sent = await self.sent_in(60)
            for renewal in True, False:
                self.assertTrue(self.transport.connections.count("c", renewal=renewal))
            retries = sum(s.key.startswith("rejected") for s in sent)
            self.assertGreater(retries, 10, "the node that is down does not take all tokens")
            self.assertLessEqual(retries, 60 + 10, "pings earn no tokens for them")

        self.run_loop(main())

    def test_slow_cluster_gets_few_hedges_and_fences_nobody(self):
        async def main():
            cores = [Core(self.transport, {"owner": "o"}, 10) for _ in range(5)]
            stops = [(await self.acquire(core, str(id(core)))).stop for core in cores]
            await self.sent_in(10)
            for self.latency in 2.5, 4:
                await self.sent_in(15)
                renewals = sum(sent.path != "ping" for sent in await self.sent_in(60))
                scheduled = 5 * 0.3 * 60  # each has an overlapping one too
                self.assertLessEqual(renewals, 2 * scheduled + 60)
            self.assertFalse(any(stop.done for stop in stops))

        self.run_loop(main())

    def test_renewals_leave_a_partitioned_node_behind_a_load_balancer(self):
        """The reads have other connections, and keep showing that the address works."""

        async def main():
            self.transport.endpoints = Endpoints("a", lambda _: None)
            await self.start(1)
            stop = self.grants[0].stop
            for connection in self.connections:
                connection.partitioned = getattr(connection, "path", "") == "renew-session"
            for _ in range(100):
                await Call(self.transport, Request("lease"), 10).run()
                await asyncio.sleep(0.1)
            self.assertFalse(stop.done)

        self.run_loop(main())

    def test_short_call_survives_dropped_connections(self):
        async def main():
            await self.start(1)
            for connection in self.connections:
                connection.dropped = True
            await Call(self.transport, Request("lease"), 1).run()

        self.run_loop(main())

    def test_release_stays_unknown_if_its_next_call_is_not_applied(self):
        async def main():
            core = Core(self.transport, {"owner": "o"}, 60)
            grant = await self.acquire(core, "k")
            errors = [
                LeaseError("OUTCOME_UNKNOWN", ""),
                LeaseError("EXHAUSTED", "", {"retry_after_ms": "100"}),
                LeaseError("FORBIDDEN", ""),
            ]
            self.transport.send = mock.AsyncMock(side_effect=lambda *_, fresh: errors.pop(0))
            with self.assertRaisesRegex(LeaseError, "^OUTCOME_UNKNOWN.*FORBIDDEN"):
                await core.release(grant)

        self.run_loop(main())

    def check_burst(self, call, connections=64):
        """Makes 300 calls at once, each with its own key."""

        async def main():
            self.core = Core(self.transport, {"owner": "o"}, 10)
            await asyncio.gather(*(call(str(i)) for i in range(300)))
            self.assertLessEqual(len(self.connections), connections)

        self.run_loop(main())

    def test_burst_of_acquires_opens_few_connections(self):
        self.check_burst(lambda key: self.acquire(self.core, key))

    def test_burst_of_waits_opens_few_connections(self):
        two_polls_each = 2 * 64
        self.check_burst(lambda key: self.acquire(self.core, key, math.inf), two_polls_each)

    def test_burst_of_reads_opens_few_connections(self):
        self.check_burst(lambda _: Call(self.transport, Request("lease"), 10).run())

    def test_steady_overload_keeps_most_calls_succeeding(self):
        async def main():
            self.latency = 0.5  # 128 calls a second fit
            calls = []
            for _ in range(15 * 160):
                calls.append(asyncio.create_task(Call(self.transport, Request("lease"), 3).run()))
                await asyncio.sleep(1 / 160)
            results = await asyncio.gather(*calls, return_exceptions=True)
            failed = sum(isinstance(result, LeaseError) for result in results[-640:-320])
            self.assertLess(failed, 100)

        self.run_loop(main())

    def test_release_reports_the_unknown_outcome_of_any_batch(self):
        errors = [LeaseError("FORBIDDEN", "first"), LeaseError("OUTCOME_UNKNOWN", "second")]
        self.enterContext(mock.patch("leasenode._batches.batches", lambda _: [[], []]))
        self.enterContext(mock.patch("leasenode._batches.release_batch", side_effect=errors))
        with self.assertRaisesRegex(LeaseError, "^OUTCOME_UNKNOWN"):
            self.run_loop(release(self.transport, [], 1, None))

    def test_burst_of_releases_opens_few_connections(self):
        async def main():
            core = Core(self.transport, {"owner": "o"}, 10)
            grants = await asyncio.gather(*(self.acquire(core, str(i)) for i in range(600)))
            await asyncio.gather(*map(core.release, grants[:300]))
            for grant in grants:
                grant.end(LOST, "its release takes a token")
            await asyncio.gather(*map(core.release, grants[300:]))
            self.assertLessEqual(len(self.connections), 64 + 1)  # one opens the session
            self.assertEqual(sum(sent.path == "release-batch" for sent in self.sent), 2 * (64 + 1))
            self.assertTrue(all(grant.nothing_to_release for grant in grants))

        self.run_loop(main())

    def test_each_release_of_a_burst_has_its_own_outcome(self):
        def forbid_one(path, body, serve=serve):
            if path == "release-batch" and any(item["key"] == "99" for item in body["releases"]):
                return failure("FORBIDDEN")
            return serve(path, body)

        async def main():
            core = Core(self.transport, {"owner": "o"}, 10)
            grants = await asyncio.gather(*(self.acquire(core, str(i)) for i in range(200)))
            errors = await asyncio.gather(*map(core.release, grants[:100]), return_exceptions=True)
            self.assertEqual([e and e.reason for e in errors], [None] * 99 + ["FORBIDDEN"])

            self.set("abc", "frozen")
            releases = [core._start_release([grant]) for grant in grants[100:]]
            errors = await asyncio.gather(*releases, return_exceptions=True)
            self.assertLessEqual({e.reason for e in errors}, {"OUTCOME_UNKNOWN", "UNAVAILABLE"})
            self.set("abc", "killed")
            self.set("abc", "up")
            await asyncio.sleep(10)
            self.assertTrue(all(grant.nothing_to_release for grant in grants[100:]))

        self.enterContext(mock.patch(f"{__name__}.serve", forbid_one))
        self.run_loop(main())

    def test_long_burst_fences_nobody_and_counts_each_lease_from_its_send(self):
        async def main():
            await self.start(1)
            stop = self.grants[0].stop
            self.latency = 2

            async def remaining(key):
                grant = await self.acquire(self.core, key, math.inf)
                return grant.deadline - self.now

            times = await asyncio.gather(*(remaining(f"k{i}") for i in range(5 * 64)))
            self.assertAlmostEqual(min(times), 8 - self.latency, delta=0.3)
            self.assertLessEqual(max(times), 8 - self.latency)
            self.assertFalse(stop.done)

        self.run_loop(main())

    def check_no_blocking(self, prefix, wait):
        async def main():
            core = Core(self.transport, {"owner": "o"}, 60)
            for i in range(200):
                self.background(self.acquire(core, f"{prefix}{i}", wait))
            for _ in range(2):  # during the burst, and after it
                began = self.now
                await asyncio.create_task(self.acquire(core, "free"))
                self.assertLess(self.now - began, 0.5)
                await asyncio.sleep(2)

        self.run_loop(main())

    def test_waits_for_held_keys_do_not_block_an_acquire(self):
        self.check_no_blocking("busy", math.inf)

    def test_rejected_waits_do_not_block_an_acquire(self):
        self.check_no_blocking("rejected", math.inf)

    def test_rejected_acquires_do_not_block_an_acquire(self):
        self.check_no_blocking("rejected", 0)

    def test_acquire_without_a_slot_times_out_or_is_cancelled_unsent(self):
        async def main():
            self.latency = 5
            core = Core(self.transport, {"owner": "o"}, 10)
            impatient = Core(self.transport, {"owner": "o"}, 1)
            first = asyncio.gather(*(self.acquire(core, str(i)) for i in range(64)))
            await asyncio.sleep(0.1)
            for wait in 0, 1:
                self.background(self.acquire(core, "unsent", 100 * wait))
                began = self.now
                with self.assertRaisesRegex(LeaseError, "^UNAVAILABLE: nothing was sent"):
                    await self.acquire(impatient, "unsent too", wait)
                self.assertLessEqual(self.now - began, wait + 1)
            for claim in [claim for claim in core._claims if claim.options.key == "unsent"]:
                await core.finish(claim)
            await first

            self.latency = 0.1
            began = self.now
            await asyncio.gather(*(self.acquire(core, f"k{i}") for i in range(64)))
            self.assertLess(self.now - began, 0.2, "no slot is lost")
            self.assertFalse([sent for sent in self.sent if sent.key.startswith("unsent")])

        self.run_loop(main())

    def test_many_awaited_keys_cause_one_warning(self):
        async def main():
            core = Core(self.transport, {"owner": "o"}, 10)
            for i in range(550):
                self.background(self.acquire(core, f"busy{i}", math.inf))
            await asyncio.sleep(1.5)
            self.assertEqual(sum("awaited keys" in text for text in self.warnings), 1)

        self.run_loop(main())

    def test_client_that_only_reads_keeps_no_connections(self):
        async def main():
            await Call(self.transport, Request("lease"), 10).run()
            self.assertEqual(await self.sent_in(10), [])

        self.run_loop(main())

import asyncio
import contextlib
import json
import math
import os
import pathlib
import subprocess
import tempfile
import unittest
from unittest import mock

import leasenode
from leasenode._connections import REPLACE_INTERVAL, SPARE_CONNECTIONS, Connections
from leasenode._identity import CLUSTER_ID, Identity
from leasenode._transport import proxy_error
from support import TTL, URL, WAIT_TIMEOUT, Case, Exchange, Reply, eventually, rejection


# A firewall can drop connections silently. The client assumes that this has happened when only a
# new ("fresh") connection gets a response. It then replaces its connection pool, at most once per
# REPLACE_INTERVAL, and shortens the timeouts of its "long reads": waiting acquires and watches.
class ConnectionsTest(unittest.IsolatedAsyncioTestCase):
    async def test_long_read_ends_early_even_if_the_pool_was_just_replaced(self):
        connections = Connections(print)

        def report_all_connections_dead():
            # The connections that are older than the fresh request count as dead.
            connections.served(began=math.inf, fresh=True, grace=1)

        report_all_connections_dead()  # replaces the pool
        async with connections.long_read(60) as timeout:
            report_all_connections_dead()  # comes too soon for another replacement
            self.assertLessEqual(
                timeout.when(), asyncio.get_running_loop().time() + REPLACE_INTERVAL
            )

    @mock.patch("leasenode._connections.TRIM_INTERVAL", 0.02)
    async def test_unneeded_connections_are_closed_despite_steady_traffic(self):
        connections = Connections(print)
        self.addAsyncCleanup(connections.close)

        async def ping():
            async with (
                connections.pool(fresh=False, renewal=False) as pool,
                pool.post(f"{URL}/v1/ping", json={}) as response,
            ):
                self.assertEqual(await response.json(), {})

        await asyncio.gather(*(ping() for _ in range(50)))
        async with asyncio.timeout(WAIT_TIMEOUT):
            while connections.count(URL, renewal=False) > SPARE_CONNECTIONS + 1:
                await ping()
        self.assertGreaterEqual(connections.count(URL, renewal=False), SPARE_CONNECTIONS)
        await asyncio.gather(*(ping() for _ in range(50)))  # none gets a closed connection


# These tests inject faults between a client and a real node. Case provides:
#
#   self.holder, self.client  reach the node through self.proxy
#   self.rival, self.direct   a holder and a client that bypass the proxy
#   self.proxy.intercept      gets each request as an Exchange, which forward() sends to the node;
#                             returns the reply, or None to disconnect
#   self.proxy.seen           the exchanges so far
#   self.gate                 an Event on which to block; it is set when the test ends
class CallTest(Case):
    def test_lost_response_is_one_grant(self):
        def lose(exchange):
            exchange.forward()
            self.proxy.intercept = Exchange.forward

        self.proxy.intercept = lose
        self.assertEqual(self.holder.acquire(self.key).epoch, 1)

    # The holder's clock jumps 100 s before the response arrives. That time must be subtracted from
    # the usable part of the lease, which is the TTL minus a margin of a fifth.
    def test_lease_counts_from_the_send(self):
        def delay(exchange):
            reply = exchange.forward()
            self.suspend(100)
            return reply

        self.proxy.intercept = lambda x: delay(x) if x is self.proxy.seen[0] else None
        self.assertLessEqual(self.holder.acquire(self.key).remaining, TTL * 0.8 - 100)

    # The proxy never responds, so the call needs a second attempt (a hedge) at the node itself.
    def test_slow_attempt_is_hedged(self):
        self.proxy.intercept = lambda _: self.gate.wait() and None
        self.assertEqual(self.connect(self.proxy_url, URL).get(self.key).epoch, 0)

    # The first attempt gets no response, and the retry is rejected. The rejection is not final,
    # because the first attempt may have been granted.
    def test_rejection_leaves_an_earlier_attempt_unknown(self):
        self.proxy.intercept = lambda x: None if x is self.proxy.seen[0] else rejection("FORBIDDEN")
        with self.fails("OUTCOME_UNKNOWN"):
            self.holder.acquire(self.key)

    def test_proxy_error_is_unknown_unless_it_is_a_rejection(self):
        """The first attempt gets a proxy's error status, and the retry gets FORBIDDEN.

        FORBIDDEN is the final result only if the status shows that the first attempt had no effect.
        """
        for status, reason in {
            404: "FORBIDDEN",
            429: "FORBIDDEN",
            405: "OUTCOME_UNKNOWN",
            408: "OUTCOME_UNKNOWN",
            499: "OUTCOME_UNKNOWN",
        }.items():
            key = f"{self.key}/{status}"
            first = {key: Reply(status, {}, {"error": "from a proxy"})}  # pop returns it only once
            self.proxy.intercept = lambda x: first.pop(x.body.get("key"), rejection("FORBIDDEN"))
            with (
                self.subTest(status),
                self.fails(reason),
                mock.patch("leasenode._retry.Hedges.delay", TTL),  # no concurrent attempts
            ):
                self.holder.acquire(key)

    def test_status_400_suggests_tls_only_to_a_plaintext_client(self):
        self.assertIn("may require TLS", str(proxy_error("http://n1", 400)))
        self.assertNotIn("TLS", str(proxy_error("https://n1", 400)))
        self.assertNotIn("TLS", str(proxy_error("http://n1", 404)))

    def test_rejected_certificate_is_not_an_unknown_outcome(self):
        errors = [
            OSError(1, "[SSL: TLSV1_ALERT_UNKNOWN_CA]"),
            leasenode.LeaseError("FORBIDDEN", "ends the retries"),
        ]
        with (
            mock.patch("aiohttp.ClientSession.request", side_effect=errors),
            self.fails("FORBIDDEN"),
        ):
            self.holder.acquire(self.key)

    def test_retries_after_the_requested_delay(self):
        busy = rejection("EXHAUSTED", retry_after_ms="10")
        self.proxy.intercept = lambda x: busy if x is self.proxy.seen[0] else x.forward()
        self.assertTrue(self.holder.acquire(self.key).held)

    def test_timeout_covers_the_token_callback(self):
        with self.fails("UNAVAILABLE"):
            self.connect("https://127.0.0.1:1", token=self.gate.wait, timeout=0.1).get(self.key)

    def test_bad_token_file_is_an_error_that_names_it(self):
        file = self.enterContext(tempfile.NamedTemporaryFile())
        settings = {"LEASENODE_ENDPOINTS": "127.0.0.1:1", "LEASENODE_TOKEN_FILE": file.name}
        self.enterContext(mock.patch.dict(os.environ, settings))
        for content in b"a\nb", "a".encode("utf-16"), b"a" * (16 * 1024 + 1):
            pathlib.Path(file.name).write_bytes(content)
            with self.assertRaisesRegex(leasenode.LeaseError, f"^INVALID: .*{file.name}"):
                leasenode.Client()
        pathlib.Path(file.name).write_bytes(b"a\r\n")
        self.assertEqual(self.enterContext(leasenode.Client())._token(), "a")
        for path in file.name + ".missing", os.path.dirname(file.name):
            os.environ["LEASENODE_TOKEN_FILE"] = path
            with self.assertRaisesRegex(leasenode.LeaseError, f"^INVALID: .*{path}"):
                leasenode.Client()

    def check_abandoned(self, spoil):
        """Checks that a holder that has given up a grant does not use a second copy of it.

        A waiting acquire sends overlapping requests with one request ID, so two can get one grant:

        1. Two requests are both granted epoch 1. The proxy holds back both responses.
        2. The first response arrives, but spoil has made it unusable.
        3. The holder starts over with a new request ID, for which the proxy fakes epoch 2.
        4. Only now does the second response arrive. The holder must ignore it, and use epoch 2.
        """

        def intercept(exchange):
            first = self.proxy.seen[0]
            if "request_id" not in exchange.body:  # not an acquire
                return exchange.forward()
            if exchange.body["request_id"] != first.body["request_id"]:  # step 3
                self.gate.set()
                return Reply(200, {}, first.grant | {"epoch": "2"})
            reply = exchange.forward()  # step 1
            if exchange is not first:
                self.gate.wait()
                return reply  # step 4
            first.grant = reply.body
            eventually(lambda: len(self.proxy.seen) > 1)
            return spoil(reply)  # step 2

        self.proxy.intercept = intercept
        self.assertEqual(self.holder.acquire(self.key, wait=math.inf).epoch, 2)

    def test_late_grant_abandons_its_request_id(self):
        self.check_abandoned(lambda reply: Reply(200, {}, reply.body | {"remaining_ms": 1}))
        self.await_free()

    def test_lost_grant_abandons_its_request_id(self):
        self.check_abandoned(lambda _: rejection("LEASE_LOST"))

    # One response has a lower log index than an earlier one, as if the cluster had lost data. Even
    # when responses are normal again, neither a release nor an acquire may reach the node.
    def test_rollback_fences_all_leases_and_stops_mutations(self):
        def roll_back(exchange):
            reply = exchange.forward()
            reply.headers["Leasenode-Index"] = "1"
            return reply

        lease = self.holder.acquire(self.key)
        for intercept in roll_back, Exchange.forward:
            self.proxy.intercept = intercept
            with self.fails("ROLLED_BACK"):
                self.client.get(self.key)
            self.assertFalse(lease.held)
        lease.release()
        self.assertTrue(self.taken())
        with self.fails("ROLLED_BACK"):
            self.holder.acquire(self.key + "/new")
        self.assertEqual(self.direct.get(self.key + "/new").epoch, 0)


def one_message(exchange):
    """Forwards a watch, and disconnects after a listing or an event."""
    with exchange.upstream() as response:
        exchange.begin(response.status, response.headers)
        for line in response:
            exchange.wfile.write(line)
            if line.startswith(b"data:") and (b'"synced":true' in line or b'"event":' in line):
                return


class WatchTest(Case):
    def test_listings_have_only_held_keys(self):
        def forget_position(exchange):
            del exchange.headers["Last-Event-ID"]  # so the node lists again
            one_message(exchange)

        def listing(messages):
            keys = []
            for message in messages:
                keys += [record.key.removeprefix(self.key) for record in message.records]
                if message.synced:
                    return keys

        self.rival.acquire(self.key + "/finished").release()
        leasenode.Holder(self.direct, ttl=TTL).run(self.key, id)
        alive = self.rival.acquire(self.key + "/alive")
        self.proxy.intercept = forget_position
        with contextlib.closing(iter(self.client.watch(prefix=self.key))) as messages:
            self.assertEqual(listing(messages), ["/alive"])
            alive.release()
            while keys := listing(messages):
                self.assertEqual(keys, ["/alive"])

        # A watch of one free key lists nothing, and still has its events.
        with contextlib.closing(iter(self.direct.watch(key=self.key))) as messages:
            self.assertEqual(listing(messages), [])
            self.rival.run(self.key, id)
            events = (event.event for message in messages for event in message.events)
            self.assertEqual([next(events), next(events)], ["acquired", "released"])

    def test_lease_that_ends_during_a_listing_is_not_listed(self):
        def record(key, until, session=0):
            fields = {"key": key, "lease_until_ms": until, "session": session, "epoch": 1}
            return fields | {"owner": "o", "forgotten_at_epoch": 0, "evicted": 0, "attributes": {}}

        def send_pages(exchange):
            exchange.begin(200, {})
            for number, records in enumerate(pages):
                page = {"reset": number < 2, "synced": number == 2, "now_ms": 10 * number}
                page |= {"records": records, "events": [], "position": ""}
                exchange.wfile.write(f"data: {json.dumps(page)}\n\n".encode())

        pages = (
            [record("before the reset", 99)],
            [record("released", 99), record("expired", 15), record("attached", 5, session=7)],
            [record("released", 12), record("held", 99)],
        )
        self.proxy.intercept = send_pages
        with contextlib.closing(iter(self.client.watch())) as messages:
            keys = [record.key for _ in pages for record in next(messages).records]
        self.assertEqual(keys, ["attached", "held"])

    def test_resumes_after_its_position(self):
        self.proxy.intercept = one_message
        lease = self.rival.acquire(self.key)

        async def main():
            messages = aiter(self.client.watch(key=self.key))
            self.assertEqual(
                [record.owner for record in (await anext(messages)).records], ["rival"]
            )
            await lease.release_async()
            async for message in messages:
                self.assertFalse(message.reset)
                if message.events and not message.events[-1].record.remaining:
                    return message.events[-1].record

        self.assertEqual(asyncio.run(main()).key, self.key)

    # The node's backup is restored into an empty node, and the proxy switches to that node. The
    # watch must start over with a new listing ("reset"), and the client must adopt the new cluster.
    def test_lists_again_after_a_restore(self):
        def run(node, *args):
            command = [os.environ["LEASENODE_PROGRAM"], *args, "--endpoints", os.environ[node]]
            subprocess.run(command, check=True)

        def forward_once(exchange):
            self.disconnect()
            one_message(exchange)

        path = self.enterContext(tempfile.TemporaryDirectory()) + "/backup"
        self.proxy.intercept = forward_once
        messages = iter(self.client.watch(key=self.key))
        self.assertTrue(next(messages).reset)
        old = self.client.cluster_id
        run("NODE_API", "backup", "save", path)
        run("EMPTY_NODE_API", "init", "--restore", path, "--no-holders-left")
        self.proxy.target = os.environ["EMPTY_NODE_URL"]
        self.proxy.intercept = one_message
        self.assertTrue(next(messages).reset)
        self.assertNotEqual(self.client.cluster_id, old)


# An Identity binds ("pins") a client to the first cluster that responds. It also tracks the highest
# log index in that cluster's responses, to detect a rollback, in which the cluster loses data.
class IdentityTest(unittest.TestCase):
    def setUp(self):
        self.identity = Identity("")

    def send(self, cluster_id, index):
        """Simulates sending a request now. Calling the result delivers its response.

        A response from another cluster raises ValueError. An index below the highest one that was
        known at the send shows a rollback, and raises LeaseError.
        """
        pin = self.identity.pin
        index_at_send = self.identity.pin.index
        return lambda: self.identity.verify(
            {CLUSTER_ID: cluster_id, "Leasenode-Index": str(index)}, pin, index_at_send
        )

    def test_first_response_wins(self):
        first = self.send("A", 1)
        second = self.send("B", 9)
        first()
        self.assertRaises(ValueError, second)
        self.send("A", 2)()

    def test_reordered_responses_are_not_a_rollback(self):
        early = self.send("A", 1)
        late = self.send("A", 2)
        late()
        early()
        self.assertRaisesRegex(leasenode.LeaseError, "init --restore", self.send("A", 1))

    def test_forked_child_detects_a_rollback_since_the_fork(self):
        self.send("A", 2)()
        parent = self.identity
        self.identity = Identity("")
        self.identity.inherit(parent)
        self.assertRaises(ValueError, self.send("B", 2))
        self.assertRaises(leasenode.LeaseError, self.send("A", 1))

    # follow gets the metadata of a WRONG_CLUSTER error, and reports whether the client moves to the
    # actual cluster. "successor" says whether that was restored from the expected one.
    def test_never_returns_to_a_replaced_cluster(self):
        self.send("A", 1)()
        late = self.send("A", 2)
        self.assertFalse(
            self.identity.follow({"expected": "A", "actual": "B", "successor": "false"})
        )
        self.assertFalse(
            self.identity.follow({"expected": "X", "actual": "B", "successor": "true"})
        )
        self.assertTrue(self.identity.follow({"expected": "A", "actual": "B", "successor": "true"}))
        self.assertFalse(
            self.identity.follow({"expected": "B", "actual": "A", "successor": "true"})
        )
        self.assertRaises(ValueError, late)

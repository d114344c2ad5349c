import asyncio
import math
import os
import subprocess
import tempfile
import unittest
from unittest import mock

import leasenode
from leasenode._connections import REPLACE_INTERVAL, Connections
from leasenode._identity import CLUSTER_ID, Identity
from support import TTL, URL, Case, Exchange, Reply, eventually, rejection


# A response on a fresh connection marks those that are older than its request as dead. A send time
# of math.inf makes that all of them. The client then replaces its pool, at most once per
# REPLACE_INTERVAL, and cuts short its long reads, which are waiting acquires and watches.
class ConnectionsTest(unittest.IsolatedAsyncioTestCase):
    async def test_long_read_ends_early_even_if_the_pool_was_just_replaced(self):
        connections = Connections()
        connections.served(math.inf, fresh=True, grace=1)
        async with connections.long_read(60) as timeout:
            connections.served(math.inf, fresh=True, grace=1)
            self.assertLessEqual(
                timeout.when(), asyncio.get_running_loop().time() + REPLACE_INTERVAL
            )


# self.holder and self.client reach a real node through self.proxy, which self.rival and self.direct
# bypass. The proxy records each request in proxy.seen, and passes it to proxy.intercept, which
# returns the reply, or None to disconnect. self.gate is an Event that is set when the test ends, at
# the latest.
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

    def test_rejection_leaves_an_earlier_attempt_unknown(self):
        self.proxy.intercept = lambda x: None if x is self.proxy.seen[0] else rejection("FORBIDDEN")
        with self.fails("OUTCOME_UNKNOWN"):
            self.holder.acquire(self.key)

    def test_proxy_error_is_unknown_unless_it_is_a_rejection(self):
        """The retry is FORBIDDEN. That is final only if the first attempt had no effect."""
        for status, reason in {
            404: "FORBIDDEN",
            429: "FORBIDDEN",
            405: "OUTCOME_UNKNOWN",
            408: "OUTCOME_UNKNOWN",
            499: "OUTCOME_UNKNOWN",
        }.items():
            key = f"{self.key}/{status}"
            first = {key: Reply(status, {}, {"error": "from a proxy"})}
            self.proxy.intercept = lambda x: first.pop(x.body.get("key"), rejection("FORBIDDEN"))
            with (
                self.subTest(status),
                self.fails(reason),
                mock.patch("leasenode._retry.Hedges.delay", TTL),
            ):
                self.holder.acquire(key)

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

    def check_abandoned(self, spoil):
        """Checks that a holder that has given up a grant does not use a second copy of it.

        A wait sends overlapping acquires (polls) with one request ID, so two get epoch 1. spoil
        makes the first response unusable, and the holder starts over with a new ID. Only then does
        the second response arrive. The holder must ignore it, and use the new grant, at epoch 2.
        """

        def intercept(exchange):
            first = self.proxy.seen[0]
            if "request_id" not in exchange.body:
                return exchange.forward()
            if exchange.body["request_id"] != first.body["request_id"]:
                # The holder has started over. It must use this grant, and not the shared one.
                self.gate.set()
                return Reply(200, {}, first.grant | {"epoch": "2"})
            reply = exchange.forward()
            if exchange is not first:
                self.gate.wait()
                return reply
            first.grant = reply.body
            eventually(lambda: len(self.proxy.seen) > 1)
            return spoil(reply)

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

    def test_lists_again_after_a_restore(self):
        def backup(action, node, *flags):
            command = [
                os.environ["LEASENODE_PROGRAM"],
                "backup",
                action,
                path,
                "--endpoints",
                os.environ[node],
                *flags,
            ]
            subprocess.run(command, check=True)

        def forward_once(exchange):
            self.disconnect()
            one_message(exchange)

        path = self.enterContext(tempfile.TemporaryDirectory()) + "/backup"
        self.proxy.intercept = forward_once
        messages = iter(self.client.watch(key=self.key))
        self.assertTrue(next(messages).reset)
        old = self.client.cluster_id
        backup("save", "NODE_API")
        backup("restore", "EMPTY_NODE_API", "--no-holders-left")
        self.proxy.target = os.environ["EMPTY_NODE_URL"]
        self.proxy.intercept = one_message
        self.assertTrue(next(messages).reset)
        self.assertNotEqual(self.client.cluster_id, old)


class IdentityTest(unittest.TestCase):
    def setUp(self):
        self.identity = Identity("")

    def send(self, cluster_id, index):
        """Simulates sending a request now. Calling the result delivers its response.

        A response from another cluster raises ValueError. An index below the highest one that was
        known at the send shows a rollback, and raises LeaseError.
        """
        pin = self.identity.pin
        floor = self.identity.pin.index
        return lambda: self.identity.verify(
            {CLUSTER_ID: cluster_id, "Leasenode-Index": str(index)}, pin, floor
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
        self.assertRaises(leasenode.LeaseError, self.send("A", 1))

    # follow gets the metadata of a WRONG_CLUSTER error, and reports whether the client moves to the
    # actual cluster. "successor" says whether that was restored from the expected one.
    def test_never_returns_to_a_replaced_cluster(self):
        self.send("A", 1)()
        late = self.send("A", 2)
        self.assertFalse(
            self.identity.follow({"expected": "A", "actual": "B", "successor": "false"})
        )
        self.assertTrue(self.identity.follow({"expected": "A", "actual": "B", "successor": "true"}))
        self.assertFalse(
            self.identity.follow({"expected": "B", "actual": "A", "successor": "true"})
        )
        self.assertRaises(ValueError, late)

"""Tests that waits for a held key do not overload a slow cluster, in simulated time.

A wait sends a series of "polls": acquires that the leader keeps open for a time, their "length". A
poll takes a token unless it is the first, or the latest has returned LEASE_HELD on time. All waits
share a bucket with a burst of 16 tokens, which regains one per second.
"""

import asyncio
import itertools
import math
from unittest import mock

from leasenode import LeaseError
from leasenode._budget import Budget
from leasenode._connections import Connections
from leasenode._identity import Pin
from leasenode._request import Request, Response
from leasenode._retry import Endpoints, Hedges
from leasenode._slots import SLOTS_PER_LINE, Slots
from leasenode._wait import Wait
from support import VirtualTime


class WaitTest(VirtualTime):
    def simulate(self, respond, *, waits=100, end=math.inf):
        """Runs concurrent waits until end, and returns the start and the planned end of each poll.

        respond(url, length) plays the node. Its result is an error, or None for a grant.
        """
        polls = []

        async def send(url, request, fresh):
            sent = self.now
            length = request.body["wait_ms"] / 1000
            polls.append((sent, sent + length))
            error = await respond(url, length)
            transport.endpoints.served(url)
            return error or Response([], sent, Pin("A"))

        async def main():
            await asyncio.gather(
                *(
                    Wait(transport, Request("acquire", {"key": i}), 2.5).run(began=0, end=end)
                    for i in range(waits)
                )
            )

        transport = mock.Mock(
            endpoints=Endpoints(["a", "b", "c"], mock.Mock()),
            budget=Budget(),
            hedges=Hedges(),
            connections=Connections(print),
            slots=Slots(),
            send=send,
        )
        self.run_loop(main())
        return polls

    def test_burst_on_a_slow_cluster_stays_within_the_budget(self):
        """Each response takes 7 s."""
        polls = self.simulate(lambda *_: asyncio.sleep(7), waits=SLOTS_PER_LINE)
        first_polls, initial_tokens, regained_tokens = SLOTS_PER_LINE, 16, 7
        self.assertLessEqual(len(polls), first_polls + initial_tokens + regained_tokens)

    def test_queued_wait_overlaps_its_polls_with_an_empty_budget(self):
        """Without tokens, the second poll must wait for the end of the first.

        That response shows that the leader keeps up, so later polls are free, and must overlap.
        """
        self.enterContext(mock.patch.object(Budget, "ticket", lambda *_: asyncio.Future()))
        first, *polls = self.simulate(
            lambda _, length: asyncio.sleep(length, LeaseError("LEASE_HELD", "")), waits=1, end=10
        )
        self.assertAlmostEqual(polls[0][0], first[1], places=3)
        for (_, end), (start, _) in itertools.pairwise(polls):
            self.assertLess(start, end)

    def test_denial_is_not_hidden_by_an_open_poll(self):
        """The third poll is denied while the second is open. That one then ends without a grant."""
        numbers = itertools.count(1)

        async def respond(_, length):
            if next(numbers) >= 3:
                return LeaseError("UNAUTHENTICATED", "")
            return await asyncio.sleep(length, LeaseError("LEASE_HELD", ""))

        with self.assertRaisesRegex(LeaseError, "^UNAUTHENTICATED"):
            self.simulate(respond, waits=1)
        self.assertEqual(next(numbers), 4)

    def test_all_waits_leave_a_silent_node(self):
        """Node a hangs. Each poll that succeeds elsewhere earns the tokens for more."""
        self.simulate(lambda url, _: asyncio.sleep(3600 if url == "a" else 0.01))
        self.assertLess(self.now, 5)

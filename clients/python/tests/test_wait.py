"""The budget of polls, in simulated time."""

import asyncio
import itertools
import math
import selectors
import unittest
from unittest import mock

from leasenode import LeaseError
from leasenode._connections import Connections
from leasenode._identity import Pin
from leasenode._request import Request, Response
from leasenode._retry import Endpoints, Hedges
from leasenode._wait import Wait


class WaitTest(unittest.TestCase):
    def simulate(self, respond, *, waits=100, end=math.inf):
        """Runs waits against respond(url, length), which returns an error or None. Returns each poll's start and end."""
        self.now = 0
        polls = []

        def skip(timeout):
            self.now += timeout + 1e-6
            return []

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

        self.enterContext(mock.patch("time.clock_gettime", lambda _: self.now))
        transport = mock.Mock(
            endpoints=Endpoints(["a", "b", "c"], mock.Mock()),
            hedges=Hedges(),
            connections=Connections(),
            send=send,
        )
        selector = selectors.SelectSelector()
        loop = asyncio.SelectorEventLoop(selector)
        selector.select = skip
        loop.time = lambda: self.now
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            runner.run(main())
        return polls

    def test_burst_on_a_slow_cluster_stays_within_the_hedge_budget(self):
        self.assertLessEqual(len(self.simulate(lambda *_: asyncio.sleep(7))), 100 + 10 + 7)

    def test_queued_wait_overlaps_its_polls_with_an_empty_budget(self):
        self.enterContext(mock.patch.object(Hedges, "spend", return_value=False))
        first, *polls = self.simulate(
            lambda _, length: asyncio.sleep(length, LeaseError("LEASE_HELD", "")), waits=1, end=10
        )
        self.assertAlmostEqual(polls[0][0], first[1], places=3)
        for (_, end), (start, _) in itertools.pairwise(polls):
            self.assertLess(start, end)

    def test_one_token_moves_all_waits_off_a_silent_node(self):
        self.simulate(lambda url, _: asyncio.sleep(3600 if url == "a" else 0.01))
        self.assertLess(self.now, 5)

"""Limits on the load that renewals cause, with fake transports instead of a cluster."""

import asyncio
import json
from unittest import mock

from leasenode import Record
from leasenode._batches import batches
from leasenode._call import Call
from leasenode._clock import now
from leasenode._connections import Connections
from leasenode._grant import Grant
from leasenode._identity import Pin
from leasenode._lease import Lease
from leasenode._renewer import Renewer
from leasenode._request import Request, Response
from leasenode._retry import Endpoints, Hedges
from leasenode._run import Run
from leasenode._session_renewer import SessionRenewer
from leasenode._timing import Timing
from support import VirtualTime

RUNTIME = mock.Mock(forked=False, closed=False)


def response(key="key"):
    record = Record(
        key=key,
        owner="owner",
        epoch=1,
        remaining=600,
        forgotten_at_epoch=0,
        evicted=False,
        attributes={},
        session=0,
    )
    return Response([record], now(), Pin("A"))


def grant(key="key", timing=Timing(ttl=600, margin=120)):
    return Grant(RUNTIME, response(key), timing, 0)


class RenewerTest(VirtualTime):
    def test_slow_responses_do_not_multiply_renewals(self):
        """Each response takes 1.5 intervals. There must be fewer than 3 renewals per interval."""
        timing = Timing(ttl=0.15, margin=0.03)
        began = now()

        async def main():
            renewer = Renewer(mock.Mock(), "owner", timing, mock.Mock())
            renewer.add(grant(timing=timing))
            await asyncio.sleep(50 * timing.interval)
            await renewer.close()

        with (
            mock.patch("leasenode._renewals.Call") as call,
            mock.patch.object(SessionRenewer, "_open_session"),
        ):
            call.return_value.run = lambda: asyncio.sleep(1.5 * timing.interval, response())
            asyncio.run(main())
        self.assertLess(call.call_count, 3 * (now() - began) / timing.interval)

    def test_lingering_request_is_not_hedged_or_measured(self):
        """The leader delays a session renewal on purpose, so its 0.3 s do not show a slow node."""
        transport = mock.Mock(
            endpoints=Endpoints(["a", "b"], print), hedges=Hedges(), connections=Connections(print)
        )
        transport.lingering_hedges = Hedges()

        async def send(*_, fresh):
            return await asyncio.sleep(0.3, response())

        transport.send = mock.Mock(side_effect=send)

        async def main():
            await Call(transport, Request("renew-session", lingers=True), 60).run()

        self.run_loop(main())
        self.assertEqual(transport.send.call_count, 1)
        self.assertEqual(transport.hedges.delay, Hedges().delay)  # still the initial delay

    def test_batches_fit_in_a_request(self):
        self.assertEqual([len(batch) for batch in batches([grant()] * 1001)], [1000, 1])
        for batch in batches([grant('"' * 512)] * 1000):
            self.assertLess(len(json.dumps([g.name for g in batch])), 1 << 20)

    def test_fence_that_only_the_application_saw_ends_its_run(self):
        """The lease misses its deadline for a moment, which only `lease.held` notices.

        A Run is one execution of work under the lease. The current one must report the gap, and a
        later one must not.
        """
        granted = grant()
        lease = Lease(mock.Mock(runtime=RUNTIME), mock.Mock(), granted)
        run = Run(lease)
        with mock.patch.object(granted, "own_deadline", now()):
            self.assertFalse(lease.held)
        self.assertIsNotNone(run.interruption())
        self.assertIsNone(Run(lease).interruption())

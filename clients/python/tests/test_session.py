"""Tests that a session extends the right leases, in whatever order the responses arrive.

The cluster can take a lease out of a session, for example to evict it. The holder must learn of
each such "detachment", or it would believe that the session still extends that lease. So the
response to a session's renewal has the total number of detachments, and a page of the keys that the
holder has not acknowledged yet. The holder then renews those leases separately, in a batch.

The tests control the clock, and play the cluster. For example, this advances to the next round of
renewals, requires exactly one request, a renewal of the session, and responds that the lease "a"
has been detached:

    renewal = await self.expect(SESSION)
    await renewal.succeed("a")
"""

import asyncio
import dataclasses
import itertools
import unittest
from unittest import mock

from leasenode import LeaseError, Record
from leasenode._grant import LOST, RELEASED, Grant
from leasenode._hard_deadline import HardDeadline
from leasenode._identity import Identity, Pin
from leasenode._records import SessionResult
from leasenode._renewer import Renewer
from leasenode._request import Response
from leasenode._timing import Timing

TTL = 600
WINDOW = 480  # from the send of a renewal to the deadline: the TTL minus the margin
INTERVAL = 200  # between rounds of renewals
TIMING = Timing(ttl=TTL, margin=TTL - WINDOW)

# The paths of the requests. A batch renews standalone leases, and attaches them.
OPEN = "open-session"
SESSION = "renew-session"
BATCH = "renew-batch"


def record(key, session=0):
    return Record(
        key=key,
        owner="me",
        epoch=1,
        remaining=TTL,
        forgotten_at_epoch=0,
        evicted=False,
        attributes={},
        session=session,
    )


async def settle():
    """Lets the renewer's tasks run."""
    for _ in range(10):
        await asyncio.sleep(0)


class Pending:
    """A request of the renewer. It stays open until the test calls respond, succeed or fail."""

    def __init__(self, test, request):
        self.path = request.path
        self.body = request.body
        self.sent = test.now
        self._pin = test.identity.pin
        self._outcome = asyncio.Future()
        test.pending.append(self)

    def run(self):
        return self._outcome

    def keys_and_sessions(self):
        """Returns the key and the requested session of each renewal in a batch."""
        return sorted((item["key"], int(item["session"])) for item in self.body["renewals"])

    def released(self):
        return sorted(item["key"] for item in self.body["releases"])

    async def respond(self, parsed):
        self._outcome.set_result(Response(parsed, self.sent, self._pin))
        await settle()

    async def succeed(self, *detached, detachments=0, acknowledged=0, session=7):
        """Responds with success.

        A batch gets the sessions that it asked for. A renewal of the session reports the keys in
        detached. detachments is their total, which by default means that no more keys follow.
        """
        if self.path == BATCH:
            await self.respond(
                [record(item["key"], int(item["session"])) for item in self.body["renewals"]]
            )
        else:
            acknowledged = acknowledged or int(self.body.get("acknowledged", 0))
            await self.respond(
                SessionResult(
                    id=session,
                    remaining=TTL,
                    detachments=detachments or acknowledged + len(detached),
                    acknowledged=acknowledged,
                    detached=list(detached),
                )
            )

    async def fail(self, reason):
        self._outcome.set_exception(LeaseError(reason, "injected"))
        await settle()


class SessionTest(unittest.IsolatedAsyncioTestCase):
    """Begins with the leases a and b attached to session 7, which has extended them once.

    A lease whose deadline still equals initial_deadline has not been extended since.
    """

    async def asyncSetUp(self):
        self.now = 1000
        self.pending = []
        self.identity = Identity("A")
        self.enterContext(mock.patch("time.clock_gettime", lambda _: self.now))
        self.enterContext(mock.patch("random.uniform", lambda *_: 1))
        for name in "leasenode._renewer.Call", "leasenode._renewals.Call":
            self.enterContext(mock.patch(name, lambda _, request, __: Pending(self, request)))
        self.runtime = mock.Mock(forked=False, closed=False)
        self.renewer = Renewer(
            mock.Mock(runtime=self.runtime, identity=self.identity), "me", TIMING, mock.Mock()
        )
        self.addAsyncCleanup(self.renewer.close)
        self.a = self.add("a")
        self.b = self.add("b")
        # The session opens after an eighth of an interval, and no request is sent before that. The
        # first round attaches the leases, and the second renews only the session.
        await self.serve(after=INTERVAL / 8 - 1)
        await self.serve(OPEN, after=1)
        await self.serve(SESSION, BATCH, after=INTERVAL * 7 / 8)
        await self.serve(SESSION)
        self.initial_deadline = self.now + WINDOW

    def add(self, key, at_least=0):
        grant = Grant(
            self.runtime, Response([record(key)], self.now, self.identity.pin), TIMING, at_least
        )
        self.renewer.add(grant)
        return grant

    async def expect(self, *paths, after=INTERVAL):
        """Advances the clock, and requires exactly one new request for each path.

        Returns the request, or a list if there are several. Without paths, nothing may be sent.
        """
        if after:
            self.now += after
            self.renewer._wake.set()
        await settle()
        requests = self.pending
        self.pending = []
        self.assertEqual(tuple(request.path for request in requests), paths)
        return requests[0] if len(requests) == 1 else requests

    async def serve(self, *paths, after=INTERVAL):
        """Like expect, but also lets the requests succeed."""
        requests = await self.expect(*paths, after=after)
        for request in [requests] if len(paths) == 1 else requests:
            await request.succeed()
        return requests

    async def test_rounds_do_not_visit_attached_leases(self):
        """A round must not cost time per lease. Grant.fence is the check of a lease's deadline."""
        with mock.patch.object(Grant, "fence") as fence:
            for _ in range(5):
                await self.serve(SESSION)
        fence.assert_not_called()
        self.assertEqual(self.a.deadline, self.now + WINDOW)

    async def test_overlapping_renewals_count_from_the_latest_send(self):
        first = await self.expect(SESSION)
        second = await self.expect(SESSION, after=0.6 * INTERVAL)
        self.now += 10
        await second.succeed()
        await first.succeed()
        self.assertEqual(self.a.deadline, second.sent + WINDOW)

    async def test_eviction_ends_only_its_lease(self):
        renewal = await self.expect(SESSION)
        await renewal.succeed("a")
        self.assertEqual(self.a.deadline, self.initial_deadline)
        self.assertEqual(self.b.deadline, self.now + WINDOW)
        batch = await self.expect(BATCH, after=0)
        await batch.respond([LeaseError("LEASE_LOST", "evicted")])
        self.assertEqual(self.a.stop.fence.fence_reason, LOST)
        self.assertEqual(self.b.stop.done, False)
        renewal = await self.expect(SESSION)
        # The lost lease is not released, because its work may still run.
        self.assertEqual(renewal.body["acknowledged"], "1")
        self.assertEqual(renewal.released(), [])

    async def test_lost_lease_gets_no_more_time_from_the_session(self):
        renewal = asyncio.create_task(self.renewer.renew(self.a))
        batch = await self.expect(BATCH, after=0)
        await batch.respond([LeaseError("LEASE_LOST", "evicted")])
        self.assertEqual(renewal.exception().reason, "LEASE_LOST")
        renewal = await self.expect(SESSION)
        await renewal.succeed("a")
        self.assertEqual(self.a.deadline, self.initial_deadline)

    async def test_detachment_is_processed_once(self):
        """Two overlapping renewals both report a. Only the first may cause a batch for it."""
        first = await self.expect(SESSION)
        second = await self.expect(SESSION)
        await first.succeed("a")
        await self.serve(BATCH, after=0)
        await second.succeed("a", "b")
        self.assertEqual((await self.serve(BATCH, after=0)).keys_and_sessions(), [("b", 7)])
        # A count of 3 would skip the next detachment.
        self.assertEqual((await self.serve(SESSION)).body["acknowledged"], "2")

    async def test_older_response_does_not_undo_a_detachment(self):
        """The second renewal reports a. Then the first returns, and reports nothing."""
        first = await self.expect(SESSION)
        second = await self.expect(SESSION)
        await second.succeed("a")
        await self.expect(BATCH, after=0)
        await first.succeed()
        renewal, _ = await self.expect(SESSION, BATCH)
        await renewal.succeed(detachments=1)
        self.assertEqual(renewal.body["acknowledged"], "1")
        self.assertEqual(self.a.deadline, self.initial_deadline)

    async def test_attachment_that_arrives_after_its_detachment_is_ignored(self):
        """A batch attaches c, but its response is slow. c gets time only from that batch."""
        c = self.add("c")
        _, attachment = await self.expect(SESSION, BATCH)
        renewal, _ = await self.expect(SESSION, BATCH)
        await renewal.succeed("c")
        await attachment.succeed()
        self.assertEqual(c.deadline, attachment.sent + WINDOW)

    async def test_latest_attachment_before_a_detachment_is_ignored_too(self):
        """The slow batch is the last that was sent before the session reported c."""
        c = self.add("c")
        renewal, attachment = await self.expect(SESSION, BATCH)
        await renewal.succeed("c")
        await self.expect(BATCH, after=0)
        await attachment.succeed()
        renewal, *_ = await self.expect(SESSION, BATCH)
        await renewal.succeed()
        self.assertEqual(c.deadline, attachment.sent + WINDOW)

    async def test_pages_extend_no_lease_until_the_last(self):
        """Until all three detachments are known, any lease could be among them."""
        renewal = await self.expect(SESSION)
        await renewal.succeed("x", detachments=3)
        renewal = await self.expect(SESSION, after=0)
        await renewal.succeed("y", detachments=3)
        last = await self.expect(SESSION, after=0)
        self.assertEqual(last.body["acknowledged"], "2")
        self.assertEqual(self.b.deadline, self.initial_deadline)
        await last.succeed("a")
        self.assertEqual(self.a.deadline, self.initial_deadline)
        self.assertEqual(self.b.deadline, last.sent + WINDOW)
        self.assertEqual((await self.expect(BATCH, after=0)).keys_and_sessions(), [("a", 7)])

    # Every 10 s, a response delivers one key and announces two more. A renewal counts once all the
    # detachments that it announced are known, which is two responses, or 20 s, later.
    async def test_steady_stream_of_detachments_does_not_starve_the_session(self):
        renewal = await self.expect(SESSION)
        for processed in range(100):
            self.now += 10
            await renewal.succeed("x", detachments=processed + 3)
            self.assertFalse(self.a.stop.done)
            self.assertLessEqual(self.a.deadline, renewal.sent - 20 + WINDOW)
            renewal = self.pending[0]
            self.pending = []

    async def test_page_does_not_check_the_leases_that_await_their_renewal(self):
        renewal = await self.expect(SESSION)
        with mock.patch.object(Grant, "fence") as fence:
            await renewal.succeed("a", "b", detachments=3)
        fence.assert_not_called()

    async def test_page_without_progress_is_retried_after_a_delay(self):
        renewal = await self.expect(SESSION)
        await renewal.succeed(detachments=1)
        await self.expect(after=0)
        await self.expect(SESSION, after=TIMING.retry_delay)
        self.assertEqual(self.a.deadline, self.initial_deadline)

    async def test_foreign_acknowledgement_loses_the_session(self):
        """Someone else has acknowledged a detachment, so the holder cannot learn its key."""
        renewal = await self.expect(SESSION)
        await renewal.succeed("b", acknowledged=1)
        _, batch = await self.expect(OPEN, BATCH, after=0)
        self.assertEqual(batch.keys_and_sessions(), [("a", 0), ("b", 0)])
        self.assertEqual(self.a.deadline, self.initial_deadline)

    async def test_detachment_applies_to_every_grant_of_its_key(self):
        """A detachment has no epoch, so with two grants of the key a, it could mean either."""
        self.add("a")
        renewal, attachment = await self.expect(SESSION, BATCH)
        await attachment.succeed()
        await renewal.succeed("a")
        self.assertEqual(self.a.deadline, self.initial_deadline)

    # The fake session acts as the other thread: while its deadline is being read, it detaches a and
    # is extended. a must not get that extension.
    async def test_detachment_while_another_thread_reads_the_deadline(self):
        def preempted(_):
            self.a.session = None
            return self.initial_deadline + INTERVAL

        self.a.session = type("Session", (), {"own_deadline": property(preempted)})()
        self.assertLessEqual(self.a.deadline, self.initial_deadline)

    async def test_renewal_only_raises_the_forgotten_epoch(self):
        renewal = await self.expect(SESSION)
        await renewal.succeed("a")
        older = await self.expect(BATCH, after=0)
        _, newer = await self.expect(SESSION, BATCH)
        await newer.respond([dataclasses.replace(record("a"), forgotten_at_epoch=1)])
        await older.succeed()
        self.assertEqual(self.a.forgotten_at_epoch, 1)

    async def test_renewal_counts_only_for_its_own_grant_and_at_most_for_the_ttl(self):
        renewal = await self.expect(SESSION)
        await renewal.succeed("a")
        for other in {"key": "x"}, {"owner": "x"}, {"epoch": 2}, {"remaining": 10 * TTL}:
            self.assertEqual(self.a.deadline, self.initial_deadline)
            self.now += 1
            renewal = asyncio.create_task(self.renewer.renew(self.a))
            await settle()
            await self.pending.pop().respond([dataclasses.replace(record("a"), **other)])
            await asyncio.wait([renewal])
            self.assertEqual(renewal.exception() is None, "remaining" in other)
        self.assertEqual(self.a.deadline, self.now + WINDOW)

    async def test_plain_renewal_does_not_attach(self):
        """The cluster renews c, but its record names no session. The session must not extend c."""
        c = self.add("c")
        _, attachment = await self.expect(SESSION, BATCH)
        await attachment.respond([record("c")])
        renewal, _ = await self.expect(SESSION, BATCH)
        await renewal.succeed()
        self.assertEqual(c.deadline, attachment.sent + WINDOW)

    async def test_lost_session_is_replaced_and_its_responses_are_ignored(self):
        """The last of three renewals reports the loss. The others must not affect session 8."""
        c = self.add("c")
        late, attachment = await self.expect(SESSION, BATCH)
        late_loss, _ = await self.expect(SESSION, BATCH, after=120)
        loss, _ = await self.expect(SESSION, BATCH, after=80)

        # Session 8 replaces session 7. The late response that attaches c to 7 does not count.
        await loss.fail("SESSION_LOST")
        opening, batch = await self.expect(OPEN, BATCH, after=0)
        await opening.succeed(session=8)
        await attachment.succeed()
        self.assertEqual(self.a.deadline, self.initial_deadline)
        self.assertIsNone(c.session)

        # The next round attaches all leases to session 8.
        await batch.succeed()
        _, batch = await self.serve(SESSION, BATCH)
        self.assertEqual(batch.keys_and_sessions(), [("a", 8), ("b", 8), ("c", 8)])

        # The late responses about session 7 cause neither a batch nor a new session.
        await late.succeed("a")
        await late_loss.fail("SESSION_LOST")
        await self.serve(SESSION)
        self.assertFalse(self.a.stop.done)

    async def test_session_loss_renews_in_key_order(self):
        for key in "edc":
            self.add(key)
            await self.serve(SESSION, BATCH)
        renewal = await self.expect(SESSION)
        # From here on, each reading of the clock is a microsecond later, as on a real clock.
        ticks = itertools.count()
        self.enterContext(mock.patch("time.clock_gettime", lambda _: self.now + next(ticks) / 1e6))
        await renewal.fail("SESSION_LOST")
        _, batch = await self.expect(OPEN, BATCH, after=0)
        self.assertEqual([item["key"] for item in batch.body["renewals"]], list("abcde"))

    async def test_quota_ends_no_lease(self):
        """While the cluster rejects new sessions, batches keep the leases alive."""
        renewal = await self.expect(SESSION)
        await renewal.fail("SESSION_LOST")
        for after in 0, INTERVAL, INTERVAL, INTERVAL:
            opening, batch = await self.expect(OPEN, BATCH, after=after)
            await opening.fail("EXHAUSTED")
            await batch.succeed()
        self.assertFalse(self.a.stop.done)
        self.runtime.warn.assert_called()

    async def test_fenced_lease_resumes_unless_it_was_detached(self):
        renewal = await self.expect(SESSION, after=WINDOW)
        self.assertTrue(self.a.stop.done)
        self.assertTrue(self.b.stop.done)
        await renewal.succeed("a")
        self.assertTrue(self.a.fence())
        self.assertTrue(self.a.stop.done)
        self.assertFalse(self.b.fence())
        self.assertFalse(self.b.stop.done)

    async def test_gap_is_reported_although_the_response_precedes_the_timer(self):
        renewal = await self.expect(SESSION)
        stop = self.a.stop
        self.now = self.initial_deadline + 1
        await renewal.succeed()
        self.assertTrue(stop.done)
        self.assertFalse(self.a.fence())

    async def test_rejection_applies_to_attached_leases(self):
        """A wait for the fenced lease a to resume ends when its session's renewal is rejected."""
        renewal = await self.expect(SESSION, after=WINDOW)
        await renewal.fail("FORBIDDEN")
        self.assertFalse(await asyncio.wait_for(self.renewer.resumed(self.a), 60))
        await self.serve(SESSION, after=2)
        self.assertTrue(await self.renewer.resumed(self.a))

    # After a TTL without a response, the session may have expired. Session 0 means "do not attach".
    async def test_lapsed_session_gets_no_new_lease(self):
        self.add("c")
        _, batch = await self.expect(SESSION, BATCH, after=TTL)
        self.assertEqual(batch.keys_and_sessions(), [("c", 0)])

    # If a lease's own release never arrives, the session would keep extending it. So renewals of
    # the session include ("carry") that release.
    async def test_renewals_carry_a_release_until_one_succeeds(self):
        self.a.end(RELEASED, "and the caller was interrupted")
        failed = await self.expect(SESSION)
        await failed.fail("OUTCOME_UNKNOWN")
        renewals = failed, await self.serve(SESSION), await self.serve(SESSION)
        self.assertEqual([renewal.released() for renewal in renewals], [["a"], ["a"], []])

    async def test_renewal_confirms_only_the_releases_that_it_carried(self):
        earlier = await self.expect(SESSION)
        self.a.end(RELEASED, "")
        self.renewer.drop(self.a)
        await earlier.succeed()
        self.assertEqual((await self.expect(SESSION)).released(), ["a"])

    async def test_confirmed_release_is_not_repeated(self):
        self.a.end(RELEASED, "")
        self.a.nothing_to_release = True  # the cluster has confirmed the lease's own release
        self.assertEqual((await self.expect(SESSION)).released(), [])

    # keep_ms is at_least plus 1% for clock drift, minus the two rounds since: 1010 - 400 = 610 s.
    async def test_release_during_an_attachment_is_carried_with_its_minimum(self):
        c = self.add("c", at_least=1000)
        _, attachment = await self.expect(SESSION, BATCH)
        c.end(RELEASED, "")
        self.renewer.drop(c)
        await attachment.succeed()
        self.assertEqual(
            (await self.expect(SESSION)).body["releases"], [c.name | {"keep_ms": 610_000}]
        )

    async def test_releases_that_do_not_fit_take_turns_and_follow_a_success_at_once(self):
        """A renewal has room for 1,000 releases, so one is left over."""
        grants = [self.add(str(i)) for i in range(1001)]
        await self.serve(SESSION, BATCH, BATCH)
        for grant in grants:
            grant.end(RELEASED, "")
        unanswered = await self.expect(SESSION)
        served = await self.serve(SESSION)
        self.assertEqual(len({*unanswered.released(), *served.released()}), 1001)
        self.assertEqual(len((await self.serve(SESSION, after=0)).released()), 1)
        await self.expect(after=0)

    async def test_full_batch_is_not_repeated_before_the_next_round(self):
        for i in range(1000):
            self.add(str(i))
        renewal, _ = await self.expect(SESSION, BATCH)
        await renewal.succeed()
        await self.expect(after=INTERVAL - 1)
        await self.expect(SESSION, BATCH, after=1)

    # Only one batch of one lease may be open. When it ends, the other lease must get its turn.
    async def test_open_batches_are_bounded_and_do_not_delay_the_session(self):
        self.enterContext(mock.patch("leasenode._standalone_renewer.MAX_OPEN_BATCHES", 1))
        self.enterContext(mock.patch("leasenode._renewals.MAX_BATCH", 1))
        self.enterContext(mock.patch("leasenode._batches.MAX_BATCH", 1))
        self.add("c")
        self.add("d")
        _, first = await self.expect(SESSION, BATCH)
        await self.serve(SESSION)
        await first.respond([record(first.keys_and_sessions()[0][0])])
        self.assertNotEqual(
            (await self.expect(BATCH, after=0)).keys_and_sessions(), first.keys_and_sessions()
        )

    async def test_idle_session_is_reused_with_its_releases_until_it_expires(self):
        # Without leases, nothing is sent. A new lease resumes the renewals of the same session.
        for grant in self.a, self.b:
            grant.end(RELEASED, "")
        await self.expect()
        c = self.add("c")
        renewal, _ = await self.serve(SESSION, BATCH)
        self.assertEqual(renewal.released(), ["a", "b"])

        # After a TTL without leases, a new lease needs a new session.
        c.end(RELEASED, "")
        await self.expect()
        await self.expect(after=TTL)
        self.add("d")
        await self.expect(OPEN, BATCH)

    # A response with log index 1, after index 2 was seen, shows that the cluster has lost data.
    async def test_rollback_ends_attached_leases(self):
        self.assertRaises(
            LeaseError, self.identity.verify, {"Leasenode-Index": "1"}, self.identity.pin, 2
        )
        await self.expect(after=0)
        self.assertEqual(self.a.stop.fence.fence_reason, LOST)

    async def test_hard_deadline_is_immediate_after_a_rollback(self):
        self.identity.pin.rollback = "rolled back"
        with mock.patch("leasenode._hard_deadline.spawn") as spawn:
            watch = asyncio.create_task(HardDeadline(self.a, TIMING, mock.Mock())._watch())
            await settle()
            watch.cancel()
        spawn.assert_called_once()

    async def test_hard_deadline_applies_until_a_release_has_completed(self):
        self.a.end(RELEASED, "")
        self.now += TTL
        with mock.patch("leasenode._hard_deadline.spawn") as spawn:
            await HardDeadline(self.a, TIMING, mock.Mock())._watch()
        spawn.assert_called_once()

    async def test_restore_drops_the_session(self):
        self.identity.pin = Pin("B")  # the client has moved to a cluster restored from a backup
        await self.expect(OPEN, BATCH, after=1)

    async def test_closed_client_stops_renewing(self):
        self.runtime.closed = True
        await self.expect()
        self.assertTrue(self.a.stop.done)

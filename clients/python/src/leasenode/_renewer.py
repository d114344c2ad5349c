"""Renews leases in the background. See "Renewals" in docs/internals/client-retries.md."""

import asyncio
import contextlib
import itertools
import math
from collections.abc import Callable, Iterable, Iterator

from ._call import Call
from ._clock import MAX_SLEEP, now
from ._errors import FencedError
from ._grant import CLOSED, EXPIRED, LOST, Grant
from ._renewals import WARNING_INTERVAL, Renewals
from ._retry import Throttle
from ._runtime import cancel_all
from ._session import Session
from ._session_renewer import SessionRenewer
from ._standalone_renewer import NO_SESSION, StandaloneRenewer
from ._timing import Timing
from ._transport import Transport

# Scans that take longer than SLOW_SCAN seconds may use only this share of the loop's time.
SLOW_SCAN = 0.01
MAX_SCAN_SHARE = 0.2


class Renewer:
    """Renews a holder's leases of one TTL, and stops the application's work when one is not held.

    A new lease is "standalone": it needs its own renewal. That renewal also attaches it to the
    Session, after which renewing the session extends it. For example, with an interval of 4 s:

        0.0 s   Leases a and b are added.
        0.5 s   They are still held, so a session is opened.
        4.0 s   One batch renews a and b, and attaches them.
        8.0 s   Only the session is renewed. Its response says that the cluster has detached b,
                perhaps to evict it. So b is standalone again, and gets a renewal of its own.

    A Grant is the state of one lease. grant.fence() returns why the lease is not held ("fenced"),
    or None, and grant.signal() tells the code that runs under the lease to stop. A lease is
    fenced at its deadline:

        grant.own_deadline     what the lease has without the session, such as from its own renewal
        session.own_deadline   what the session's renewals give to every attached lease
        grant.deadline         the one that counts: the later of the two while the lease is
                               attached, and otherwise grant.own_deadline

    Start reading at _scan, which _renew_loop repeats on the client's event loop. Times are readings
    of now(), in seconds, and math.inf means never.
    """

    def __init__(
        self, transport: Transport, owner: str, timing: Timing, on_lost: Callable[[Grant], None]
    ) -> None:
        self._transport = transport
        self._timing = timing
        self._on_lost = on_lost

        self._grants: dict[Grant, float] = {}  # when each was added, oldest first
        self._ended_grants: list[Grant] = []  # leases add themselves when they end
        self._warn_fenced = Throttle(transport.runtime.warn, WARNING_INTERVAL)

        self._task: asyncio.Task[None] | None = None  # runs _renew_loop
        self._next_scan_at = math.inf
        self._wake = asyncio.Event()  # starts the next scan early
        self._scanned = asyncio.Event()  # wakes the callers of resumed()

        # These send the requests. Renewals decides when a lease or the session is due.
        self._renewals = Renewals(transport, timing, self._grants.keys(), self._wake)
        self._standalone = StandaloneRenewer(timing, self._renewals)
        self._sessions = SessionRenewer(
            transport,
            owner=owner,
            timing=timing,
            renewals=self._renewals,
            standalone=self._standalone,
        )

    def add(self, grant: Grant) -> None:
        """Starts to renew a lease and to watch its deadline."""
        # A "round" is the periodic time at which renewals are sent together.
        if not self._grants:
            self._renewals.schedule_round()
        self._grants[grant] = now()
        self._transport.upkeep.stay_connected = True
        grant.report_end_to(self._ended_grants)
        self._standalone.add(grant)
        if not self._task:
            self._task = asyncio.create_task(self._renew_loop())

        # Wake the loop if this lease needs a scan before the next planned one. With manual renewal,
        # the application renews the lease, and a scan only watches its deadline.
        if self._timing.manual:
            needs_scan_at = grant.deadline
        else:
            needs_scan_at = min(self._renewals.due_at(grant), self._open_session_at())
        if needs_scan_at < self._next_scan_at:
            self._wake.set()

    async def resumed(self, grant: Grant) -> bool:
        """Returns True once a fenced lease is held again, or False if no renewal will resume it."""
        while grant in self._grants and grant.fence():
            if not self._can_resume_in_background(grant):
                return False
            await self._scanned.wait()
        was_dropped = grant not in self._grants  # otherwise the loop ended because it is held again
        return not was_dropped

    def _can_resume_in_background(self, grant: Grant) -> bool:
        """Reports whether the lease is renewed automatically, and the cluster accepts that."""
        if self._timing.manual:
            return False
        # An attached lease depends on its session's renewals, and a standalone one on its own.
        renewed_through = grant.session or grant
        return not renewed_through.rejected

    async def renew(self, grant: Grant) -> None:
        """Renews a lease for the application, or raises."""
        request = self._standalone.batch_request([grant], session_id=NO_SESSION)
        response = await Call(self._transport, request, self._timing.window).run()
        error = self._standalone.apply_result(grant, response.results[0], response.sent)
        # The next scan must notice a lost lease at once, and must not come after the deadline.
        if error or grant.deadline < self._next_scan_at:
            self._wake.set()
        if error:
            raise request.final_error(error)  # OUTCOME_UNKNOWN if an attempt may have been applied

    async def close(self) -> None:
        """Fences all leases permanently, and stops renewing."""
        self._drop_all()
        await cancel_all([self._task] if self._task else [])

    def drop(self, grant: Grant) -> None:
        """Stops renewing a lease, and tells its work to stop."""
        self._grants.pop(grant, None)
        self._standalone.remove(grant)
        if self._sessions.current:
            self._sessions.current.remove(grant)
        grant.signal()
        self._notify_waiters()

    def _notify_waiters(self) -> None:
        """Wakes the current callers of resumed(). Later ones wait for the next notification."""
        self._scanned.set()
        self._scanned.clear()

    def _drop_all(self) -> None:
        self._sessions.drop()
        for grant in list(self._grants):
            grant.end(CLOSED, "the holder is closed")
            self.drop(grant)
        self._ended_grants.clear()

    # The scan.

    async def _renew_loop(self) -> None:
        """Scans, and sleeps until something is due, for as long as there is a lease or session."""
        # If the cluster turns out to have lost state (a "rollback"), its leases are fenced at once.
        self._transport.identity.on_rollback.add(self._wake.set)
        try:
            while self._grants or self._sessions.current:
                self._wake.clear()
                began = now()
                self._next_scan_at = self._scan()
                await self._rest_if_slow(began)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self._next_scan_at - now()):
                        await self._wake.wait()
        finally:
            self._transport.identity.on_rollback.discard(self._wake.set)
            self._task = None
            self._sessions.reset_opening()
            self._drop_all()
            await self._renewals.cancel()

    def _scan(self) -> float:
        """Stops the work of fenced leases, and starts the due requests. Returns when to repeat."""
        self._sessions.drop_if_obsolete()
        next_fence = self._signal_fences()
        latest_wake = now() + MAX_SLEEP
        next_request = self._send_due_requests()
        return min(latest_wake, next_fence, next_request)

    async def _rest_if_slow(self, began: float) -> None:
        # Every response causes a scan. With many leases, the scans could use all of the loop's time
        # and delay the session's renewals. So after a scan of 20 ms, for example, rest for 80 ms.
        took = now() - began
        if took > SLOW_SCAN:
            rest_until = min(began + took / MAX_SCAN_SHARE, self._next_scan_at)
            await asyncio.sleep(rest_until - now())

    def _signal_fences(self) -> float:
        """Tells the work of fenced leases to stop. Returns the next deadline of any other lease."""
        grants, earliest_deadline = self._possibly_fenced()
        grants.update(self._take_ended())

        lost = []
        for grant in grants:
            fence = grant.fence()
            if not fence:
                earliest_deadline = min(earliest_deadline, grant.deadline)
                continue
            if fence.fence_reason == LOST:
                lost.append(fence)
                self._on_lost(grant)
            self._stop_work(grant, fence)

        if lost:
            self._transport.runtime.warn(f"lost {len(lost)} lease(s): {lost[0]}")
        self._notify_waiters()
        return earliest_deadline

    def _take_ended(self) -> Iterator[Grant]:
        """Yields the leases that have ended since the last scan, and are not dropped yet."""
        while self._ended_grants:
            ended = self._ended_grants.pop()
            if ended in self._grants:
                yield ended

    def _stop_work(self, grant: Grant, fence: FencedError) -> None:
        can_resume = fence.fence_reason == EXPIRED  # it has only passed its deadline
        if not can_resume:
            self.drop(grant)
        elif not grant.stop.done:  # not signaled yet
            grant.signal()
            self._warn_fenced(str(fence))

    def _possibly_fenced(self) -> tuple[set[Grant], float]:
        """Returns the leases that may be fenced, and the next deadline of the others.

        While the session is valid, this skips the attached leases, however many there are.
        """
        at = now()
        session = self._sessions.current
        if not session or at >= session.own_deadline:
            return set(self._grants), math.inf

        # No attached lease expires before the session does, so check only the standalone ones.
        # pin.rollback is set if the cluster that granted the lease has since lost state.
        standalone = self._standalone.grants
        suspects = {grant for grant in standalone if at >= grant.own_deadline or grant.pin.rollback}

        future_deadlines = (grant.own_deadline for grant in standalone if at < grant.own_deadline)
        earliest_standalone = min(future_deadlines, default=math.inf)
        return suspects, min(session.own_deadline, earliest_standalone)

    def _send_due_requests(self) -> float:
        """Starts the requests that are due. Returns when the next one is."""
        if self._timing.manual:
            return math.inf
        at = now()
        if at >= self._open_session_at():
            self._sessions.start_opening(at)

        # Enroll the due leases first. The session is renewed only if it has enrolled leases, and it
        # must know a lease before the request that attaches it is sent.
        due = self._standalone.take_due_batches(at)
        attach_to = self._enroll(itertools.chain(*due))
        self._sessions.renew_if_due(at)
        for batch in due:
            self._standalone.start_batch(batch, attach_to, at)

        if at >= self._renewals.next_round_at:
            self._renewals.schedule_round()
        return min(
            self._open_session_at(),
            self._renewals.next_round_at,
            self._sessions.renewal_due_at(),
            self._standalone.renewal_due_at(),
        )

    def _enroll(self, grants: Iterable[Grant]) -> Session | None:
        """Returns the session to which the leases' renewals are to attach them.

        It registers the leases with that session first. If there is no session, or it has expired
        ("lapsed"), it returns None, and the leases stay standalone.
        """
        session = self._sessions.current
        if not session or session.lapsed:
            return None
        for grant in grants:
            session.enroll(grant)
        return session

    def _open_session_at(self) -> float:
        if not self._grants:
            return math.inf
        oldest_added_at = next(iter(self._grants.values()))
        return self._sessions.open_due_at(oldest_added_at)

"""Renews leases in the background. See "Renewals" in docs/internals/client-retries.md.

A Grant is the local state of a lease. A Session is a cluster object whose renewal extends all the
leases attached to it. Both are Renewable, and have these fields for the renewer:

- own_deadline is when the work must stop unless a renewal succeeds.
- renewal_began is when the newest renewal started. An older one may still be open.
- retry_at is when to send another renewal. It is None once the newest has succeeded.
- rejected says that a node has rejected the newest renewal, as opposed to being unreachable.

The cluster can detach a lease from its session. Each renewal of the session returns one page of
such detachments. A Session also has these fields:

- `members` has the leases that are or may be attached.
- `given_up` has released leases. Renewals repeat each release until it is confirmed ("settled").
- `processed` counts the detachments seen so far.
- `deferred` is set while pages are missing.
- `lapsed` says that the session has expired by the local clock.

timing.window is the TTL minus the safety margin: how long one renewal lets the work continue.
"""

import asyncio
import contextlib
import itertools
import math
import random
from collections.abc import Callable, Collection, Coroutine
from typing import Any

from ._batches import MAX_BATCH, batch_parser, batches, release_item
from ._call import Call
from ._clock import MAX_SLEEP, now
from ._errors import UNSERVED, LeaseError
from ._grant import CLOSED, EXPIRED, LOST, Grant, Renewable, Timing
from ._records import JSON, Record, parse_session
from ._retry import Throttle
from ._runtime import cancel_all
from ._session import Session
from ._transport import Request, Response, Transport

NO_SESSION = 0  # the session ID of a renewal that does not attach its lease
MAX_OPEN_BATCHES = 32
WARNING_INTERVAL = 10.0
NO_SESSION_WARNING_INTERVAL = 600.0

# The interval is multiplied by a random factor in this range, so that holders do not synchronize.
MIN_JITTER = 0.9
MAX_JITTER = 1.1

# Scans that take longer than SLOW_SCAN seconds may use only this share of the loop's time.
SLOW_SCAN = 0.01
MAX_SCAN_SHARE = 0.2


class Renewer:
    """Renews a holder's leases of one TTL, and tells their work to stop when they are fenced.

    A new lease is "standalone": it needs its own renewal. That renewal also attaches it to the
    Session, after which renewing the session extends it. Once all leases are attached, the
    renewer's work does not depend on their number.

    Once per interval there is a "round", which renews the session and all standalone leases. A
    renewal that is slow or has failed is repeated before the next round.

    For example, with an interval of 4 s, and without jitter:

        0.0 s   Leases a and b are added.
        0.5 s   They are still held, so a session is opened.
        4.0 s   One batch renews a and b, and attaches them.
        8.0 s   Only the session is renewed. Its response says that the cluster has detached b,
                perhaps to evict it. So b is standalone again, and gets a renewal of its own.

    Start reading at _renew_loop. Each of its passes is a "scan", which tells the work of fenced
    leases to stop, and starts the requests that are due. All of this runs on the client's loop.
    Times are readings of now(), in seconds, and math.inf means never.
    """

    def __init__(
        self, transport: Transport, owner: str, timing: Timing, on_lost: Callable[[Grant], None]
    ) -> None:
        self._transport = transport
        self._owner = owner
        self._timing = timing
        self._on_lost = on_lost

        self._grants: dict[Grant, float] = {}  # when each was added, oldest first
        self._standalone: set[Grant] = set()  # not known to be attached
        # The standalone leases whose renewal is due but not sent yet. The dict is an ordered set.
        self._queued: dict[Grant, None] = {}
        self._ended_grants: list[Grant] = []  # leases add themselves when they end; see Grant.end

        self._session: Session | None = None
        self._may_open_session_at = -math.inf  # math.inf while a session is being opened

        self._task: asyncio.Task[None] | None = None  # runs _renew_loop
        self._requests: set[asyncio.Task[None]] = set()  # all open requests
        self._open_batches: set[asyncio.Task[None]] = set()  # those that renew standalone leases
        self._next_round_at = math.inf
        self._next_scan_at = math.inf  # the time of the next scan
        self._wake = asyncio.Event()  # starts the next scan early
        self._scanned = asyncio.Event()  # wakes the callers of resumed()

        self._warn_failed = Throttle(transport.runtime.warn, WARNING_INTERVAL)
        self._warn_fenced = Throttle(transport.runtime.warn, WARNING_INTERVAL)
        self._warn_standalone = Throttle(transport.runtime.warn, NO_SESSION_WARNING_INTERVAL)

    def add(self, grant: Grant) -> None:
        """Starts to renew a lease and to watch its deadline."""
        if not self._grants:
            self._schedule_round()
        self._grants[grant] = now()
        grant.endings = self._ended_grants
        self._standalone.add(grant)
        if not self._task:
            self._task = asyncio.create_task(self._renew_loop())

        if self._timing.manual:
            needs_scan_at = grant.deadline
        else:
            needs_scan_at = min(self._renewal_due_at(grant), self._open_session_at())
        if needs_scan_at < self._next_scan_at:
            self._wake.set()

    async def resumed(self, grant: Grant) -> bool:
        """Returns True once a fenced lease is held again, or False if no renewal will resume it."""
        while grant in self._grants and grant.fence():
            # An attached lease depends on the renewals of its session, and any other on its own.
            if self._timing.manual or (grant.session or grant).rejected:
                return False
            await self._scanned.wait()
        return grant in self._grants

    async def renew(self, grant: Grant) -> None:
        """Renews a lease for the application, or raises."""
        request = self._batch_request([grant], session_id=NO_SESSION)
        response = await Call(self._transport, request, self._timing.window).run()
        error = self._apply_result(grant, response.results[0], response.sent)
        if error or grant.deadline < self._next_scan_at:
            self._wake.set()
        if error:
            raise request.outcome(error)

    async def close(self) -> None:
        """Fences all leases permanently, and stops renewing."""
        self._drop_all()
        await cancel_all([self._task] if self._task else [])

    def drop(self, grant: Grant) -> None:
        """Stops renewing a lease, and tells its work to stop."""
        self._grants.pop(grant, None)
        self._standalone.discard(grant)
        self._queued.pop(grant, None)
        if self._session:
            self._session.remove(grant)
        grant.signal()
        self._notify_waiters()

    def _notify_waiters(self) -> None:
        """Wakes the current callers of resumed(). Later ones wait for the next notification."""
        self._scanned.set()
        self._scanned.clear()

    def _drop_all(self) -> None:
        self._drop_session()
        for grant in list(self._grants):
            grant.end(CLOSED, "the holder is closed")
            self.drop(grant)
        self._ended_grants.clear()

    def _drop_session(self) -> None:
        """Gives up the session, which makes all its leases standalone and due for a renewal."""
        at = now()
        if self._session:
            for grant in self._session.grants():
                grant.detach(at)
                self._standalone.add(grant)
        self._session = None

    # The schedule.

    def _schedule_round(self) -> None:
        self._next_round_at = now() + self._timing.interval * random.uniform(MIN_JITTER, MAX_JITTER)

    def _renewal_due_at(self, item: Renewable) -> float:
        """Returns when to renew a lease or the session: in the next round, or sooner if needed."""
        if item.retry_at:
            return min(self._next_round_at, item.retry_at)
        # A renewal sets the deadline to its send time plus the window, so this is that send time.
        last_renewed = item.own_deadline - self._timing.window
        return min(self._next_round_at, last_renewed + MAX_JITTER * self._timing.interval)

    def _open_session_at(self) -> float:
        """Returns when to open a session.

        That is when the oldest lease has been held for an eighth of the interval. A lock that is
        released sooner needs no session, and there is still time to open one before the first
        round.
        """
        if self._session or not self._grants:
            return math.inf
        oldest_added_at = next(iter(self._grants.values()))
        return max(self._may_open_session_at, oldest_added_at + self._timing.interval / 8)

    def _next_request_at(self) -> float:
        """Returns the earliest time at which _send_due_requests has something to do."""
        times = [self._open_session_at(), self._next_round_at]
        if self._session and self._session.members:
            times.append(self._renewal_due_at(self._session))
        if len(self._open_batches) < MAX_OPEN_BATCHES:
            times.extend(map(self._renewal_due_at, self._standalone))
        return min(times)

    # The scan.

    async def _renew_loop(self) -> None:
        """Scans, and sleeps until something is due, for as long as there is a lease or session."""
        self._transport.identity.on_rollback.add(self._wake.set)
        try:
            while self._grants or self._session:
                self._wake.clear()
                began = now()
                if self._session and self._is_obsolete(self._session):
                    self._drop_session()
                next_fence = self._signal_fences()
                latest_wake = now() + MAX_SLEEP
                next_request = self._send_due_requests()
                self._next_scan_at = min(latest_wake, next_fence, next_request)

                # Every response causes a scan. With many leases, the scans could use all of the
                # loop's time and delay the session's renewals, so rest after a slow one.
                took = now() - began
                if took > SLOW_SCAN:
                    rest_until = min(began + took / MAX_SCAN_SHARE, self._next_scan_at)
                    await asyncio.sleep(rest_until - now())

                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self._next_scan_at - now()):
                        await self._wake.wait()
        finally:
            self._transport.identity.on_rollback.discard(self._wake.set)
            self._task = None
            self._may_open_session_at = -math.inf
            self._drop_all()
            await cancel_all(self._requests)

    def _is_obsolete(self, session: Session) -> bool:
        """Reports whether the session is of no further use."""
        # The pin identifies the cluster that opened the session. That cluster has lost state, or
        # the client has moved to another.
        if session.pin.rollback or session.pin is not self._transport.identity.pin:
            return True
        return self._transport.runtime.closed or (session.lapsed and not session.members)

    def _signal_fences(self) -> float:
        """Tells the work of fenced leases to stop. Returns the next deadline of any other lease."""
        grants, deadline = self._possibly_fenced()
        while self._ended_grants:
            ended = self._ended_grants.pop()
            if ended in self._grants:
                grants.add(ended)

        lost = []
        for grant in grants:
            fence = grant.fence()
            if not fence:
                deadline = min(deadline, grant.deadline)
                continue
            if fence.fence_reason == LOST:
                lost.append(fence)
                self._on_lost(grant)
            # A lease that has only passed its deadline stays, because a renewal can resume it.
            if fence.fence_reason != EXPIRED:
                self.drop(grant)
            elif not grant.stop.done:
                grant.signal()
                self._warn_fenced(str(fence))

        if lost:
            self._transport.runtime.warn(f"lost {len(lost)} lease(s): {lost[0]}")
        self._notify_waiters()
        return deadline

    def _possibly_fenced(self) -> tuple[set[Grant], float]:
        """Returns the leases that need a check, and the next deadline of the others."""
        at = now()
        if not self._session or at >= self._session.own_deadline:
            return set(self._grants), math.inf

        # No attached lease expires before the session does.
        grants = set()
        deadline = self._session.own_deadline
        for grant in self._standalone:
            if at >= grant.own_deadline or grant.pin.rollback:
                grants.add(grant)
            if at < grant.own_deadline < deadline:
                deadline = grant.own_deadline
        return grants, deadline

    def _send_due_requests(self) -> float:
        """Starts the requests that are due. Returns when the next one is."""
        if self._timing.manual:
            return math.inf
        at = now()
        session = self._session
        if at >= self._open_session_at():
            self._may_open_session_at = math.inf
            self._start_request(self._open_session(at), [], at)

        # The renewals of standalone leases also attach them, if there is a usable session.
        due = self._take_due_batches(at)
        attach_to = None
        if session and not session.lapsed:
            attach_to = session
            for grant in itertools.chain(*due):
                session.enroll(grant)

        if session and session.members and at >= self._renewal_due_at(session):
            self._start_request(self._renew_session(session, at), [session], at)
        for batch in due:
            task = self._start_request(self._renew_batch(batch, attach_to, at), batch, at)
            self._open_batches.add(task)

        if at >= self._next_round_at:
            self._schedule_round()
        return self._next_request_at()

    def _take_due_batches(self, at: float) -> list[list[Grant]]:
        """Queues the standalone leases that are due, and takes as many batches as may be sent."""
        not_queued = self._standalone.difference(self._queued)
        waiting = [grant for grant in not_queued if at >= self._renewal_due_at(grant)]
        # Leases that became due together go in key order, so that each batch rewrites few pages of
        # the cluster's store.
        waiting.sort(key=lambda grant: (grant.renewal_began, grant.record.key))
        self._queued.update(dict.fromkeys(waiting))

        self._open_batches = {task for task in self._open_batches if not task.done()}
        capacity = MAX_OPEN_BATCHES - len(self._open_batches)
        due = list(itertools.islice(batches(self._queued), capacity))
        for grant in itertools.chain(*due):
            del self._queued[grant]
        return due

    # Requests and their results.

    def _start_request(
        self, request: Coroutine[Any, Any, None], items: Collection[Renewable], at: float
    ) -> asyncio.Task[None]:
        """Starts a request that renews items, and plans another in case this one is slow."""
        # A small request is repeated after about half an interval. A full batch is expensive, so
        # it waits for the next round.
        share = max(0.5, len(items) / MAX_BATCH)
        repeat_after = MAX_JITTER * self._timing.interval * share
        for item in items:
            item.renewal_began = at
            item.retry_at = at + repeat_after

        task = asyncio.create_task(request)
        self._requests.add(task)
        task.add_done_callback(self._requests.discard)
        return task

    async def _call(self, request: Request) -> Response:
        try:
            return await Call(self._transport, request, self._timing.window).run()
        finally:
            self._wake.set()  # the scan runs only after the caller has handled the outcome

    async def _open_session(self, began: float) -> None:
        """Opens a session. There is at most one attempt per interval."""
        body = {"owner": self._owner, "ttl_ms": round(self._timing.ttl * 1000)}
        try:
            response = await self._call(Request("open-session", body, parse=parse_session))
            self._session = Session(response, self._timing)
        except LeaseError as error:
            if error.reason not in UNSERVED:
                self._warn_standalone(
                    f"cannot open a session, so each lease is renewed separately: {error}"
                )
        self._may_open_session_at = began + self._timing.interval

    async def _renew_session(self, session: Session, began: float) -> None:
        """Renews the session, and repeats releases, so that it does not extend a released lease."""
        releases, rest = self._next_releases(session)
        body: JSON = {
            "session": str(session.id),
            "owner": self._owner,
            "acknowledged": str(session.processed),
            "releases": [release_item(grant) for grant in releases],
        }
        # `lingers` means that the leader may delay the request, to share a log entry with others.
        request = Request("renew-session", body, parse=parse_session, lingers=True)
        try:
            response = await self._call(request)
        except LeaseError as error:
            if session is self._session and error.reason == "SESSION_LOST":
                self._drop_session()
            elif session is self._session and session.members:
                self._plan_retry(session, next(session.grants()), error, began)
            return
        if session is not self._session:
            return  # it was dropped meanwhile

        for grant in releases:
            session.given_up.pop(grant, None)
        self._session_renewed(session, response, began)
        if rest:
            session.retry_at = now()

    def _next_releases(self, session: Session) -> tuple[list[Grant], list[Grant]]:
        """Returns the releases for the next renewal of the session, and those that must wait."""
        # The renewal carries one batch of the releases that are not confirmed yet. Those move to
        # the end of the line, so that the rest go next even if this response is lost.
        pending = [grant for grant in session.given_up if not grant.settled]
        releases: list[Grant] = next(batches(pending), [])
        rest = pending[len(releases) :]
        session.given_up = dict.fromkeys(rest + releases)
        return releases, rest

    def _session_renewed(self, session: Session, response: Response, began: float) -> None:
        """Applies a response, which lists one page of the leases that the cluster has detached."""
        processed_before = session.processed
        if response.session.acknowledged > processed_before:
            # Another process has acknowledged detachments that this one never saw, so any lease
            # may be detached.
            self._drop_session()
            return

        detached = session.apply(response)
        self._standalone.update(detached)
        if not session.deferred:
            return

        # There are more detachments to fetch. Do that immediately if this page had new ones.
        if session.processed > processed_before:
            at = now()
            self._start_request(self._renew_session(session, at), [session], at)
        elif began == session.renewal_began:
            session.retry_at = now() + self._timing.retry_delay

    async def _renew_batch(self, batch: list[Grant], session: Session | None, began: float) -> None:
        """Renews standalone leases, and attaches them to the session if there is one."""
        # Number the renewals, so that Session.attach can ignore one that predates a detachment.
        for grant in batch:
            grant.renewals += 1
        numbers = [grant.renewals for grant in batch]
        try:
            response = await self._call(
                self._batch_request(batch, session.id if session else NO_SESSION)
            )
        except LeaseError as error:
            for grant in batch:
                self._plan_retry(grant, grant, error, began)
            return

        for grant, number, result in zip(batch, numbers, response.results):
            failure = self._apply_result(grant, result, response.sent)
            if failure:
                if failure.reason != "LEASE_LOST":
                    self._plan_retry(grant, grant, failure, began)
            elif session and self._names_current_session(result, session):
                attached = session.attach(grant, number)
                if attached:
                    self._standalone.discard(grant)
                    self._queued.pop(grant, None)

    def _names_current_session(self, result: Record | LeaseError, session: Session) -> bool:
        if session is not self._session:
            return False
        return isinstance(result, Record) and result.session == session.id

    def _batch_request(self, batch: list[Grant], session_id: int) -> Request:
        fields = {"ttl_ms": round(self._timing.ttl * 1000), "session": str(session_id)}
        return Request(
            "renew-batch",
            {"renewals": [grant.name | fields for grant in batch]},
            parse=batch_parser(len(batch)),
        )

    def _apply_result(
        self, grant: Grant, result: Record | LeaseError, sent: float
    ) -> LeaseError | None:
        """Handles the result of a lease's own renewal, and returns its error."""
        own = grant.record
        if isinstance(result, LeaseError):
            if result.reason == "LEASE_LOST":
                grant.lose(result)
            return result
        if (result.key, result.owner, result.epoch) != (own.key, own.owner, own.epoch):
            return LeaseError("OUTCOME_UNKNOWN", "the response is for a different grant")

        grant.extend(self._timing.deadline(sent, result.remaining))
        grant.renewed(sent)
        grant.forgotten_at_epoch = max(grant.forgotten_at_epoch, result.forgotten_at_epoch)
        return None

    def _plan_retry(
        self, item: Renewable, affected: Grant, error: LeaseError, began: float
    ) -> None:
        """Plans the retry of a failed renewal of item. `affected` is a lease that needs it."""
        lease_ended = affected not in self._grants
        later_renewal_succeeded = not item.retry_at
        if lease_ended or later_renewal_succeeded:
            return
        # Renewals overlap, and only the newest plans a retry.
        if began == item.renewal_began:
            delay = self._timing.retry_delay
            earliest = now() + max(delay, error.retry_after)
            # Round up to a multiple of the delay, so that leases that fail together retry together.
            item.retry_at = math.ceil(earliest / delay) * delay
            item.rejected = error.reason not in UNSERVED
        self._warn_failed(f"cannot renew {affected.record.key!r}: {error}")

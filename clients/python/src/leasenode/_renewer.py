"""Renewal and release; see "Renewals" in docs/reference/write-a-client.md."""

import asyncio
import contextlib
import itertools
import json
import math
import random
from collections.abc import Callable, Collection, Coroutine, Iterable, Iterator
from typing import Any

from ._call import Call
from ._clock import MAX_SLEEP, now
from ._errors import UNSERVED, LeaseError, parse_error
from ._grant import CLOSED, EXPIRED, LOST, MAX_TTL, Grant, Renewable, Timing
from ._records import JSON, Record, parse_record, parse_session
from ._retry import Throttle, backoff
from ._runtime import cancel_all
from ._session import Session
from ._transport import Request, Response, Results, Transport

MAX_BATCH = 1000
MAX_BATCH_BYTES = 900_000  # leaves room for the other fields within a request of 1 MiB
MAX_OPEN_BATCHES = 32
WARNING_INTERVAL = 10.0
SLOW_SCAN = 0.01
MAX_SCAN_SHARE = 0.2  # of the loop's time


def batches(grants: Iterable[Grant]) -> Iterator[list[Grant]]:
    batch: list[Grant] = []
    total = 0
    for grant in grants:
        size = len(json.dumps(grant.name))
        if len(batch) == MAX_BATCH or total + size > MAX_BATCH_BYTES:
            yield batch
            batch, total = [], 0
        batch.append(grant)
        total += size
    if batch:
        yield batch


def batch_parser(size: int) -> Callable[[JSON], Results]:
    def parse(data: JSON) -> Results:
        if len(data["results"]) != size:
            raise ValueError(f"a batch of {size} has {len(data['results'])} results")
        return [
            parse_error(r["error"]) if r.get("error") else parse_record(r["lease"])
            for r in data["results"]
        ]

    return parse


def release_item(grant: Grant) -> JSON:
    keep = max(0, min(MAX_TTL, grant.keep_until - now()))
    return grant.name | {"keep_ms": math.ceil(keep * 1000)}


async def release(transport: Transport, grants: list[Grant], timeout: float) -> None:
    """Releases fenced leases. Retries overload rejections, and raises the first other failure."""
    end = now() + timeout

    async def send(batch: list[Grant]) -> LeaseError | None:
        request = Request(
            "release-batch",
            {"releases": [*map(release_item, batch)]},
            parse=batch_parser(len(batch)),
        )
        error = None
        for grant, result in zip(
            batch, (await Call(transport, request, end - now()).run()).results
        ):
            if isinstance(result, Record) or result.reason == "LEASE_LOST":
                grant.settled = True
            else:
                error = request.outcome(result)
        return error

    while True:
        for grant in grants:
            grant.settled |= bool(grant.pin.rollback)
        errors = await asyncio.gather(
            *map(send, batches([g for g in grants if not g.settled])), return_exceptions=True
        )
        if not (error := next(filter(None, errors), None)):
            return
        if (
            not isinstance(error, LeaseError)
            or not error.retry_after
            or now() + (delay := backoff(0, error)) >= end
        ):
            raise error
        await asyncio.sleep(delay)


class Renewer:
    """Keeps a holder's leases of one TTL, and signals their fences. It runs on the client's loop.

    Once the leases are attached to the session, its work does not depend on their number.
    """

    def __init__(
        self, transport: Transport, owner: str, timing: Timing, on_lost: Callable[[Grant], None]
    ) -> None:
        self._transport, self._owner, self._timing, self._on_lost = (
            transport,
            owner,
            timing,
            on_lost,
        )
        self._grants: dict[Grant, float] = {}  # when each was added, oldest first
        self._standalone: set[Grant] = set()  # not known to be attached
        self._queued: dict[
            Grant, None
        ] = {}  # standalone leases whose renewal is due and yet to be sent, in order
        self._endings: list[Grant] = []
        self._session: Session | None = None
        self._open_after = -math.inf
        self._task: asyncio.Task[None] | None = None
        self._requests: set[asyncio.Task[None]] = set()
        self._batches: set[asyncio.Task[None]] = set()
        self._round = self._wake_at = math.inf
        self._wake = asyncio.Event()
        self._scanned = asyncio.Event()
        self._warn_failed = Throttle(transport.runtime.warn, WARNING_INTERVAL)
        self._warn_fenced = Throttle(transport.runtime.warn, WARNING_INTERVAL)
        self._warn_standalone = Throttle(transport.runtime.warn, 600)

    def add(self, grant: Grant) -> None:
        if not self._grants:
            self._schedule_round()
        self._grants[grant], grant.endings = now(), self._endings
        self._standalone.add(grant)
        self._task = self._task or asyncio.create_task(self._renew_loop())
        if (
            grant.deadline if self._timing.manual else min(self._due(grant), self._open_due())
        ) < self._wake_at:
            self._wake.set()

    async def resumed(self, grant: Grant) -> bool:
        """Waits until a fenced lease is held again, has ended, or no renewal will resume it."""
        while grant in self._grants and grant.fence():
            if self._timing.manual or (grant.session or grant).rejected:
                return False
            await self._scanned.wait()
        return grant in self._grants

    async def renew(self, grant: Grant) -> None:
        """Renews a lease for the application, or raises."""
        request = self._batch_request([grant], 0)
        response = await Call(self._transport, request, self._timing.window).run()
        error = self._apply(grant, response.results[0], response.sent)
        if error or grant.deadline < self._wake_at:
            self._wake.set()
        if error:
            raise request.outcome(error)

    async def close(self) -> None:
        self._drop_all()
        await cancel_all([self._task] if self._task else [])

    def drop(self, grant: Grant) -> None:
        self._grants.pop(grant, None)
        self._standalone.discard(grant)
        self._queued.pop(grant, None)
        if self._session:
            self._session.remove(grant)
        grant.signal()
        self._scanned.set()
        self._scanned.clear()

    def _drop_all(self) -> None:
        self._drop_session()
        for grant in list(self._grants):
            grant.end(CLOSED, "the holder is closed")
            self.drop(grant)
        self._endings.clear()

    def _drop_session(self) -> None:
        at = now()
        for grant in self._session.grants() if self._session else ():
            grant.detach(at)
            self._standalone.add(grant)
        self._session = None

    def _schedule_round(self) -> None:
        self._round = now() + self._timing.interval * random.uniform(0.9, 1.1)

    def _due(self, item: Renewable) -> float:
        return min(
            self._round,
            item.retry_at or item.own_deadline - self._timing.window + 1.1 * self._timing.interval,
        )

    def _open_due(self) -> float:
        """Returns when to open a session: ahead of the first round, but not for short locks."""
        if self._session or not self._grants:
            return math.inf
        return max(self._open_after, next(iter(self._grants.values())) + self._timing.interval / 8)

    async def _renew_loop(self) -> None:
        self._transport.identity.on_rollback.add(self._wake.set)
        try:
            while self._grants or self._session:
                self._wake.clear()
                began = now()
                if self._session and self._is_obsolete(self._session):
                    self._drop_session()
                next_fence = self._signal_fences()
                self._wake_at = min(now() + MAX_SLEEP, next_fence, self._send_due())
                if (
                    took := now() - began
                ) > SLOW_SCAN:  # one scan per response would starve the session's renewals
                    await asyncio.sleep(min(began + took / MAX_SCAN_SHARE, self._wake_at) - now())
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self._wake_at - now()):
                        await self._wake.wait()
        finally:
            self._transport.identity.on_rollback.discard(self._wake.set)
            self._task, self._open_after = None, -math.inf
            self._drop_all()
            await cancel_all(self._requests)

    def _is_obsolete(self, session: Session) -> bool:
        if session.pin.rollback or session.pin is not self._transport.identity.pin:
            return True
        return self._transport.runtime.closed or (session.lapsed and not session.members)

    def _signal_fences(self) -> float:
        """Returns the next deadline."""
        at = now()
        if self._session and at < self._session.own_deadline:
            grants = {
                grant
                for grant in self._standalone
                if at >= grant.own_deadline or grant.pin.rollback
            }
            deadline = min(
                [
                    self._session.own_deadline,
                    *(g.own_deadline for g in self._standalone if at < g.own_deadline),
                ]
            )
        else:
            grants, deadline = set(self._grants), math.inf
        while self._endings:
            if (ended := self._endings.pop()) in self._grants:
                grants.add(ended)
        lost = []
        for grant in grants:
            if not (fence := grant.fence()):
                deadline = min(deadline, grant.deadline)
                continue
            if fence.fence_reason == LOST:
                lost.append(fence)
                self._on_lost(grant)
            if fence.fence_reason != EXPIRED:
                self.drop(grant)
            elif not grant.stop.done:
                grant.signal()
                self._warn_fenced(str(fence))
        if lost:
            self._transport.runtime.warn(f"lost {len(lost)} lease(s): {lost[0]}")
        self._scanned.set()
        self._scanned.clear()
        return deadline

    def _send_due(self) -> float:
        """Returns when the next request is due."""
        if self._timing.manual:
            return math.inf
        at, session = now(), self._session
        if at >= self._open_due():
            self._open_after = math.inf
            self._start(self._open_session(at), [], at)
        self._batches = {task for task in self._batches if not task.done()}
        waiting = [
            grant for grant in self._standalone.difference(self._queued) if at >= self._due(grant)
        ]
        # Leases that became due together go in key order, so that each batch rewrites few pages of the store.
        waiting.sort(key=lambda grant: (grant.renewal_began, grant.record.key))
        self._queued.update(dict.fromkeys(waiting))
        due = list(itertools.islice(batches(self._queued), MAX_OPEN_BATCHES - len(self._batches)))
        for grant in itertools.chain(*due):
            del self._queued[grant]
        if target := session if session and not session.lapsed else None:
            for grant in itertools.chain(*due):
                target.enroll(grant)
        if session and session.members and at >= self._due(session):
            self._start(self._renew_session(session, at), [session], at)
        for batch in due:
            self._batches.add(self._start(self._renew(batch, target, at), batch, at))
        if at >= self._round:
            self._schedule_round()
        session_due = self._due(session) if session and session.members else self._round
        sendable = self._standalone if len(self._batches) < MAX_OPEN_BATCHES else ()
        return min(self._open_due(), session_due, *map(self._due, sendable))

    def _start(
        self, request: Coroutine[Any, Any, None], items: Collection[Renewable], at: float
    ) -> asyncio.Task[None]:
        overlap = (
            1.1 * self._timing.interval * max(0.5, len(items) / MAX_BATCH)
        )  # a full batch waits for the round
        for item in items:
            item.renewal_began, item.retry_at = at, at + overlap
        task = asyncio.create_task(request)
        self._requests.add(task)
        task.add_done_callback(self._requests.discard)
        return task

    async def _call(self, request: Request) -> Response:
        try:
            return await Call(self._transport, request, self._timing.window).run()
        finally:
            self._wake.set()  # the loop runs after the caller has handled the outcome

    async def _open_session(self, began: float) -> None:
        body = {"owner": self._owner, "ttl_ms": round(self._timing.ttl * 1000)}
        try:
            self._session = Session(
                await self._call(Request("open-session", body, parse=parse_session)), self._timing
            )
        except LeaseError as error:
            if error.reason not in UNSERVED:
                self._warn_standalone(
                    f"cannot open a session, so each lease is renewed separately: {error}"
                )
        self._open_after = began + self._timing.interval

    async def _renew_session(self, session: Session, began: float) -> None:
        pending = [grant for grant in session.given_up if not grant.settled]
        releases: list[Grant] = next(batches(pending), [])
        rest = pending[len(releases) :]
        session.given_up = dict.fromkeys(
            rest + releases
        )  # the rest go next, even if this response is lost
        body: JSON = {
            "session": str(session.id),
            "owner": self._owner,
            "acknowledged": str(session.processed),
        }
        body["releases"] = [*map(release_item, releases)]
        try:
            response = await self._call(
                Request("renew-session", body, parse=parse_session, lingers=True)
            )
        except LeaseError as error:
            if session is self._session and error.reason == "SESSION_LOST":
                self._drop_session()
            elif session is self._session and session.members:
                self._failed(session, next(session.grants()), error, began)
        else:
            if session is self._session:
                for grant in releases:
                    session.given_up.pop(grant, None)
                self._session_renewed(session, response, began)
                if rest:
                    session.retry_at = now()

    def _session_renewed(self, session: Session, response: Response, began: float) -> None:
        processed = session.processed
        if (
            response.session.acknowledged > processed
        ):  # by another process, so any lease may be detached
            return self._drop_session()
        self._standalone.update(session.apply(response))
        if session.deferred and session.processed > processed:
            at = now()
            self._start(
                self._renew_session(session, at), [session], at
            )  # without waiting for a scan
        elif session.deferred and began == session.renewal_began:
            session.retry_at = now() + self._timing.retry_delay

    async def _renew(self, batch: list[Grant], session: Session | None, began: float) -> None:
        for grant in batch:
            grant.renewals += 1
        numbers = [grant.renewals for grant in batch]
        try:
            response = await self._call(self._batch_request(batch, session.id if session else 0))
        except LeaseError as error:
            for grant in batch:
                self._failed(grant, grant, error, began)
            return
        for grant, number, result in zip(batch, numbers, response.results):
            if failure := self._apply(grant, result, response.sent):
                if failure.reason != "LEASE_LOST":
                    self._failed(grant, grant, failure, began)
            elif (
                session
                and session is self._session
                and isinstance(result, Record)
                and result.session == session.id
            ):
                if session.attach(grant, number):
                    self._standalone.discard(grant)
                    self._queued.pop(grant, None)

    def _batch_request(self, batch: list[Grant], session_id: int) -> Request:
        fields = {"ttl_ms": round(self._timing.ttl * 1000), "session": str(session_id)}
        return Request(
            "renew-batch",
            {"renewals": [grant.name | fields for grant in batch]},
            parse=batch_parser(len(batch)),
        )

    def _apply(self, grant: Grant, result: Record | LeaseError, sent: float) -> LeaseError | None:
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

    def _failed(self, item: Renewable, affected: Grant, error: LeaseError, began: float) -> None:
        if affected not in self._grants or not item.retry_at:
            return
        if began == item.renewal_began:
            delay = self._timing.retry_delay
            # Aligned to a grid, so that leases that fail together are retried together.
            item.retry_at = math.ceil((now() + max(delay, error.retry_after)) / delay) * delay
            item.rejected = error.reason not in UNSERVED
        self._warn_failed(f"cannot renew {affected.record.key!r}: {error}")

"""Batched renewal and release; see "Renewals" in docs/reference/retries.md."""

import asyncio
import contextlib
import json
import math
import random
from collections.abc import Callable, Iterator

from ._call import Call
from ._clock import MAX_SLEEP, now
from ._errors import UNSERVED, LeaseError, parse_error
from ._grant import CLOSED, EXPIRED, LOST, MAX_TTL, Grant, Stop, Timing
from ._records import JSON, Record, parse_record
from ._retry import Throttle, backoff
from ._runtime import cancel_all
from ._transport import Request, Results, Transport

MAX_BATCH = 1000
MAX_BATCH_BYTES = 900_000  # leaves room for ttl_ms or keep_ms within a request of 1 MiB
BULK = 100
MAX_OPEN_BULK = 32
WARNING_INTERVAL = 10.0


def batches(grants: list[Grant]) -> Iterator[list[Grant]]:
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
        return [parse_error(r["error"]) if r.get("error") else parse_record(r["lease"]) for r in data["results"]]

    return parse


async def release(transport: Transport, grants: list[Grant], timeout: float) -> None:
    """Releases fenced leases. Retries overload rejections, and raises the first other failure."""
    end = now() + timeout

    async def send(batch: list[Grant]) -> LeaseError | None:
        at = now()
        items = [g.name | ({"keep_ms": math.ceil(min(MAX_TTL, g.keep_until - at) * 1000)} if g.keep_until > at else {}) for g in batch]
        request = Request("release-batch", {"releases": items}, parse=batch_parser(len(batch)))
        error = None
        for grant, result in zip(batch, (await Call(transport, request, end - now()).run()).results):
            if isinstance(result, Record) or result.reason == "LEASE_LOST":
                grant.settled = True
            else:
                error = request.outcome(result)
        return error

    while True:
        for grant in grants:
            grant.settled |= bool(grant.pin.rollback)
        errors = await asyncio.gather(*map(send, batches([g for g in grants if not g.settled])), return_exceptions=True)
        if not (error := next(filter(None, errors), None)):
            return
        if not isinstance(error, LeaseError) or not error.retry_after or now() + (delay := backoff(0, error)) >= end:
            raise error
        await asyncio.sleep(delay)


class Renewer:
    """Keeps a holder's leases of one TTL, and signals their fences. It runs on the client's loop."""

    def __init__(self, transport: Transport, timing: Timing, on_lost: Callable[[Grant], None]) -> None:
        self.grants: set[Grant] = set()
        self._transport, self._timing, self._on_lost = transport, timing, on_lost
        self._task: asyncio.Task[None] | None = None
        self._requests: set[asyncio.Task[None]] = set()
        self._bulk = asyncio.Semaphore(MAX_OPEN_BULK)
        self._round = self._wake_at = math.inf
        self._wake = asyncio.Event()
        self._scanned = asyncio.Event()
        self._warn_failed = Throttle(transport.runtime.warn, WARNING_INTERVAL)
        self._warn_fenced = Throttle(transport.runtime.warn, WARNING_INTERVAL)

    def add(self, grant: Grant) -> None:
        if not self.grants:
            self._schedule_round()
        self.grants.add(grant)
        self._task = self._task or asyncio.create_task(self._renew_loop())
        if min(self._round, self._due(grant)) < self._wake_at:
            self._wake.set()

    async def resumed(self, grant: Grant) -> bool:
        """Waits until a fenced lease is held again, has ended, or its renewal is rejected."""
        while grant in self.grants and grant.fence():
            if grant.rejected:
                return False
            await self._scanned.wait()
        return grant in self.grants

    async def close(self) -> None:
        self._drop_all()
        await cancel_all([self._task] if self._task else [])

    def drop(self, grant: Grant) -> None:
        self.grants.discard(grant)
        grant.signal()
        self._scanned.set()
        self._scanned.clear()

    def _drop_all(self) -> None:
        for grant in list(self.grants):
            grant.end(CLOSED, "the holder is closed")
            self.drop(grant)

    def _schedule_round(self) -> None:
        self._round = now() + self._timing.interval * random.uniform(0.9, 1.1)

    def _due(self, grant: Grant) -> float:
        """Returns when the lease needs an extra renewal, unless a round comes first."""
        return grant.retry_at or grant.deadline - self._timing.window + 1.1 * self._timing.interval

    async def _renew_loop(self) -> None:
        self._transport.identity.on_rollback.add(self._wake.set)
        try:
            while self.grants:
                self._wake.clear()
                self._signal_fences()
                self._send_due()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self._wake_at - now()):
                        await self._wake.wait()
        finally:
            self._transport.identity.on_rollback.discard(self._wake.set)
            self._task = None
            self._drop_all()
            await cancel_all(self._requests)

    def _signal_fences(self) -> None:
        lost = []
        for grant in list(self.grants):
            if not (fence := grant.fence()):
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

    def _send_due(self) -> None:
        at = now()
        due = [grant for grant in self.grants if at >= min(self._round, self._due(grant))]
        if at >= self._round:
            self._schedule_round()
        for batch in batches(due):
            for grant in batch:
                grant.renewal_began = at
                grant.retry_at = math.inf if len(batch) > BULK else at + 0.55 * self._timing.interval
            task = asyncio.create_task(self._renew(batch, at))
            self._requests.add(task)
            task.add_done_callback(self._requests.discard)
        deadlines = (grant.deadline for grant in self.grants if not grant.stop.done)
        self._wake_at = min(at + MAX_SLEEP, self._round, *map(self._due, self.grants), *deadlines)

    def _request(self, batch: list[Grant]) -> Request:
        body = {"renewals": [grant.name | {"ttl_ms": round(self._timing.ttl * 1000)} for grant in batch]}
        probe = self._request(batch[:1]) if len(batch) > BULK else None
        return Request("renew-batch", body, parse=batch_parser(len(batch)), probe=probe)

    async def _renew(self, batch: list[Grant], began: float) -> None:
        call = Call(self._transport, self._request(batch), self._timing.window)
        try:
            async with contextlib.AsyncExitStack() as slot:
                if len(batch) > BULK:
                    await slot.enter_async_context(self._bulk)
                response = await call.run()
        except LeaseError as error:
            self._failed(batch, error, began)
        else:
            for grant, result in zip(batch, response.results):
                if isinstance(result, Record):
                    self._extend(grant, result, response.sent)
                elif result.reason == "LEASE_LOST":
                    grant.end(LOST, str(result))
                else:
                    self._failed([grant], result, began)
        self._wake.set()

    def _extend(self, grant: Grant, record: Record, sent: float) -> None:
        own = grant.record
        if (record.key, record.owner, record.epoch) != (own.key, own.owner, own.epoch):
            return
        deadline = max(grant.deadline, self._timing.deadline(sent, record))
        if fence := grant.fence():
            grant.signal()  # the timer may be late
            if fence.fence_reason == EXPIRED and now() < deadline:
                grant.stop = Stop()
        grant.deadline, grant.rejected = deadline, False
        if sent >= grant.renewal_began:
            grant.retry_at = None

    def _failed(self, batch: list[Grant], error: LeaseError, began: float) -> None:
        delay = max(0.02, min(1, self._timing.interval / 8))
        # Aligned to a grid, so that leases that fail together are retried together.
        retry_at = math.ceil((now() + max(delay, error.retry_after)) / delay) * delay
        for grant in batch:
            if grant in self.grants and grant.retry_at:
                if began == grant.renewal_began:
                    grant.retry_at, grant.rejected = retry_at, error.reason not in UNSERVED
                self._warn_failed(f"cannot renew {grant.record.key!r}: {error}")

"""The holder's logic, shared by the blocking and asyncio methods. It runs on the client's loop."""

import asyncio
import contextlib
import math
import secrets
from dataclasses import dataclass

from ._call import Call
from ._clock import now
from ._errors import ClosedError, LeaseError, require
from ._grant import EXPIRED, Grant, Timing
from ._records import JSON, Record
from ._renewer import Renewer
from ._retry import backoff
from ._runtime import cancel_all
from ._transport import Request, Response, Transport
from ._wait import Wait

MAX_TTL = 86400.0
RELEASE_TIMEOUT = 3.0


@dataclass(eq=False)
class Claim:
    """A caller's interest in a key. It records the grant, so that an interrupted caller can release it."""

    key: str
    wait: float
    at_least: float
    scoped: bool  # the lease belongs to a block or function, which shutdown waits for
    grant: Grant | None = None
    delivered: bool = False  # the application has seen the grant
    task: asyncio.Task[Grant] | None = None

    def __post_init__(self) -> None:
        require(isinstance(self.key, str) and 0 < len(self.key.encode()) <= 512, "key", "a string of 1 to 512 bytes")
        require(self.wait >= 0, "wait", "0 or more seconds")
        require(0 <= self.at_least <= MAX_TTL, "at_least", f"from 0 to {MAX_TTL:.0f} seconds")


class Core:
    def __init__(self, transport: Transport, timing: Timing, fields: JSON, timeout: float) -> None:
        self.runtime, self.timeout = transport.runtime, timeout
        self.renewer = Renewer(transport, timing)
        self.stopping = False
        self._transport, self._timing, self._fields = transport, timing, fields
        self._claims: set[Claim] = set()  # acquiring, or scoped and not finished
        self._finished = asyncio.Event()

    async def acquire(self, claim: Claim) -> Grant:
        """Acquires the key, or resumes the claim's fenced lease. After a failure, call finish."""
        if not self.stopping:
            self._claims.add(claim)
            claim.task = asyncio.create_task(self._acquire(claim))
            await asyncio.wait([claim.task])
            if not self.stopping:
                if not claim.scoped:
                    self._claims.discard(claim)
                return claim.task.result()
        raise ClosedError("the holder is shut down")

    async def finish(self, claim: Claim) -> None:
        """Stops acquiring, and releases the claim's lease or lets it expire."""
        try:
            await cancel_all([claim.task] if claim.task else [])
            await self._release(claim)
        finally:
            self._claims.discard(claim)
            self._finished.set()

    async def shutdown(self, timeout: float) -> list[Record]:
        self.stopping = True
        claimed = {claim.grant for claim in self._claims if claim.grant}
        others = self.renewer.grants - claimed
        for grant in claimed:
            grant.signal()
        for claim in self._claims:
            if claim.task:
                claim.task.cancel()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                with contextlib.suppress(LeaseError):
                    await self.renewer.release(list(others), timeout)
                while self._claims:
                    self._finished.clear()
                    await self._finished.wait()
        await self.renewer.close()
        left = [grant.record for grant in claimed | others if not grant.settled]
        if left:
            self.runtime.warn(f"{len(left)} lease(s) were not released and will expire, such as {left[0].key!r}")
        return left

    async def _release(self, claim: Claim) -> None:
        if not (grant := claim.grant):
            return
        if not claim.delivered:
            grant.keep_until = -math.inf
        elif (fence := grant.fence()) and fence.fence_reason == EXPIRED and not grant.stop.done:
            self.runtime.warn(str(fence))  # the application noticed before the renewer
        try:
            await self.renewer.release([grant], RELEASE_TIMEOUT)
        except LeaseError as error:
            self.runtime.warn(f"cannot release {claim.key!r}, which will expire: {error}")

    async def _acquire(self, claim: Claim) -> Grant:
        if claim.grant and await self.renewer.resumed(claim.grant):
            return claim.grant
        await self._release(claim)  # an evicted lease blocks the key until it is released or expires
        claim.grant, claim.delivered = None, False
        began = now()
        while True:
            try:
                claim.grant = Grant(self.runtime, await self._request(claim, began), self._timing, claim.at_least)
                if not claim.grant.fence():
                    self.renewer.add(claim.grant)
                    return claim.grant
                self.runtime.warn(f"{claim.key!r} was granted too late to be used: is the ttl too short?")
                await self._release(claim)
                raise LeaseError("LEASE_LOST", f"{claim.key!r} was granted too late to be used")
            except LeaseError as error:
                if error.reason != "LEASE_LOST" or now() >= began + max(claim.wait, self.timeout):
                    raise

    async def _request(self, claim: Claim, began: float) -> Response:
        """Acquires under one request ID."""
        ttl_ms = math.ceil(max(self._timing.ttl, claim.at_least) * 1000)
        request = Request("acquire", self._fields | {"key": claim.key, "ttl_ms": ttl_ms, "request_id": secrets.token_hex(16)})
        wait = Wait(self._transport, request, min(self._timing.ttl / 4, self._timing.interval))
        if response := await wait.run(began=began, end=began + claim.wait):
            return response
        end = now() + self.timeout
        while True:
            try:
                return await Call(self._transport, request, end - now()).run()
            except LeaseError as error:
                delay = backoff(0, error)
                if not error.retry_after or now() + delay >= end:
                    raise
            await asyncio.sleep(delay)

"""The holder's logic, shared by the blocking and asyncio methods. It runs on the client's loop."""

import asyncio
import contextlib
import dataclasses
import math
import secrets
import weakref
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

from ._call import Call
from ._clock import now
from ._errors import ClosedError, LeaseError, is_conclusive, is_transient, require
from ._grant import EXPIRED, MAX_TTL, RELEASED, Grant, Timing
from ._key_queue import KeyQueue
from ._nesting import Nesting
from ._records import JSON, Record
from ._renewer import Renewer, release
from ._retry import backoff
from ._runtime import RELEASE_TIMEOUT
from ._transport import Request, Response, Transport
from ._wait import Wait, poll_request

RELEASE_RETRY_DELAY = 0.25  # between calls, each of which retries until its timeout
MAX_UNRESOLVED = 1000  # only the acquires from the beginning of an outage can have been granted


@dataclasses.dataclass(frozen=True, kw_only=True)
class Options:
    key: str
    wait: float
    at_least: float
    timing: Timing
    on_hard_deadline: Callable[[Any], object] | None  # takes the Lease

    def __post_init__(self) -> None:
        require(
            isinstance(self.key, str) and 0 < len(self.key.encode()) <= 512,
            "key",
            "a string of 1 to 512 bytes",
        )
        require(
            not isinstance(self.wait, bool) and self.wait >= 0,
            "wait",
            "0 or more seconds, or math.inf",
        )
        require(0 <= self.at_least <= MAX_TTL, "at_least", f"from 0 to {MAX_TTL:.0f} seconds")

    @property
    def duration(self) -> float:
        return max(self.timing.ttl, self.at_least)


@dataclasses.dataclass(eq=False)
class Claim:
    """A caller's interest in a key. It records the grant, so that an interrupted caller can release it."""

    options: Options
    scoped: bool  # the lease belongs to a block or function, which shutdown waits for
    grant: Grant | None = None
    delivered: bool = False  # the application has seen the grant
    task: asyncio.Task[Grant] | None = None
    finalizer: object = None  # a weak reference that finishes the claim if its caller vanishes


class Core:
    def __init__(self, transport: Transport, fields: JSON, timeout: float) -> None:
        self.runtime, self.fields = transport.runtime, fields
        self.stopping = False
        self.nesting = Nesting()  # used on the application's threads
        self._transport, self._timeout = transport, timeout
        self._renewers: weakref.WeakValueDictionary[Timing, Renewer] = weakref.WeakValueDictionary()
        self._claims: set[Claim] = set()  # not finished
        self._grants: dict[
            Grant, Claim
        ] = {}  # not released; includes lost leases, which can still block their keys
        self._cleanups: dict[
            asyncio.Task[None], list[Grant]
        ] = {}  # releases and abandoned acquires
        self._overdue: set[Grant] = (
            set()
        )  # an outage has outlasted their release; an exit does not wait for them
        self._unresolved: dict[
            str, asyncio.Task[None]
        ] = {}  # the same for the first abandoned acquire of each key
        self._retrying: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()

    def busy(self) -> bool:
        return bool(self._claims or self._cleanups)

    async def acquire(self, claim: Claim) -> Grant:
        """Acquires the key, or resumes the claim's fenced lease. After a failure, call finish."""
        if not self.stopping:
            self.runtime.dependents.add(self)
            self._claims.add(claim)
            claim.task = task = asyncio.create_task(self._acquire(claim))
            await asyncio.wait([task])
            claim.task = None
            self._changed.set()
            if not task.cancelled() and (task.exception() or not self.stopping):
                return task.result()
        raise ClosedError("the holder is shut down")

    async def finish(self, claim: Claim) -> None:
        """Stops acquiring and releases the claim's lease. What takes long continues in the background."""
        claim.finalizer = None
        if claim.task:
            claim.task.cancel()
            await asyncio.wait([claim.task])
        releasing = self._give_back(claim)
        self._claims.discard(claim)
        self._changed.set()
        if releasing and claim.delivered:
            await asyncio.wait([releasing], timeout=RELEASE_TIMEOUT)

    async def renew(self, grant: Grant, timing: Timing) -> None:
        await self._renewer(timing).renew(grant)

    async def release(self, grant: Grant) -> None:
        """Releases a lease, or raises. After a timeout, the release continues in the background."""
        releasing = self._release([grant])
        await asyncio.wait([releasing], timeout=self._timeout)
        if not releasing.done():
            raise LeaseError(
                "OUTCOME_UNKNOWN", f"the release of {grant.record.key!r} is not confirmed yet"
            )
        releasing.result()

    async def shutdown(self, timeout: float, enclosing: set[Grant]) -> list[Record]:
        self._release(list(self._overdue))
        grants = set(self._grants).union(*self._cleanups.values())
        self._stop(lambda claim: not claim.scoped)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._wait_while(
                    lambda: (
                        bool(self._cleanups) or any(c.grant not in enclosing for c in self._claims)
                    )
                )
        for renewer in list(self._renewers.values()):
            await renewer.close()
        left = [grant.record for grant in grants if not grant.settled]
        if left:
            self.runtime.warn(
                f"{len(left)} lease(s) were not released and will expire, such as {left[0].key!r}"
            )
        return left

    async def drain(self, *, release: bool) -> None:
        """Ends all waits and completes the cleanups. Set release only if no work can run any more."""
        self._stop(lambda claim: release or (self.runtime.closed and not claim.delivered))
        await self._wait_while(
            lambda: bool(self._cleanups) or any(claim.task for claim in self._claims)
        )

    def _stop(self, releasable: Callable[[Claim], bool]) -> None:
        self.stopping = True
        self._overdue.clear()
        for task in self._unresolved.values():
            task.cancel()
        if self._retrying:
            self._retrying.cancel()
        for claim in self._claims:
            if claim.task:
                claim.task.cancel()
        self._release([grant for grant, claim in self._grants.items() if releasable(claim)])
        for grant in self._grants:
            grant.signal()

    async def _wait_while(self, condition: Callable[[], bool]) -> None:
        while condition():
            self._changed.clear()
            await self._changed.wait()

    def _renewer(self, timing: Timing) -> Renewer:
        if not (renewer := self._renewers.get(timing)):
            renewer = self._renewers[timing] = Renewer(
                self._transport, self.fields["owner"], timing, self._lost
            )
        return renewer

    def _queue(self, key: str) -> KeyQueue:
        return self._transport.queues.setdefault(key, KeyQueue())

    def _lost(self, grant: Grant) -> None:
        if claim := self._grants.get(grant):
            asyncio.get_running_loop().call_later(claim.options.duration, self._forget, grant)

    def _forget(self, grant: Grant) -> None:
        claim = self._grants.pop(grant, None)
        if claim and not claim.scoped and not claim.task:
            self._claims.discard(claim)

    def _clean_up(self, work: Coroutine[Any, Any, None], grants: list[Grant]) -> asyncio.Task[None]:
        def ended(task: asyncio.Task[None]) -> None:
            del self._cleanups[task]
            self._changed.set()
            if not task.cancelled() and (error := task.exception()) and grants:
                self._release_failed(grants, error)

        task = asyncio.create_task(work)
        self._cleanups[task] = grants
        task.add_done_callback(ended)
        return task

    def _release_failed(self, grants: list[Grant], error: BaseException) -> None:
        if self.stopping or not is_transient(error):
            self.runtime.warn(
                f"cannot release {grants[0].record.key!r}, which will expire: {error}"
            )
            return
        self.runtime.warn(
            f"cannot release {grants[0].record.key!r}; retrying in the background: {error}"
        )
        self._overdue.update(grants)
        self._retrying = self._retrying or asyncio.create_task(self._release_loop())

    async def _release_loop(self) -> None:
        """Retries until the cluster responds. Its clock pauses in an outage, so the leases may not have expired."""
        while self._overdue:
            await asyncio.sleep(RELEASE_RETRY_DELAY)
            grants = list(self._overdue)
            try:
                await release(self._transport, grants, self._timeout)
            except LeaseError as error:
                if is_transient(error):
                    continue
                self._release_failed(grants, error)
            self._overdue.difference_update(grants)
        self._retrying = None

    def _release(self, grants: list[Grant]) -> asyncio.Task[None]:
        """Fences the leases, and tries to release them for their duration. After that, _release_loop takes over."""
        timeout = self._timeout
        for grant in grants:
            grant.end(RELEASED, "it was released")
            if claim := self._grants.get(grant):
                timeout = max(timeout, claim.options.duration)
                if not claim.delivered:
                    grant.keep_until = -math.inf
                self._renewer(claim.options.timing).drop(grant)
                self._forget(grant)
        return self._clean_up(release(self._transport, grants, timeout), grants)

    def _give_back(self, claim: Claim) -> asyncio.Task[None] | None:
        if not (grant := claim.grant):
            return None
        if (
            claim.delivered
            and (fence := grant.fence())
            and fence.fence_reason == EXPIRED
            and not grant.stop.done
        ):
            self.runtime.warn(str(fence))  # the application noticed before the renewer
        releasing = self._release([grant])
        if not claim.delivered:
            self._queue(claim.options.key).defer_to(releasing)
        return releasing

    async def _acquire(self, claim: Claim) -> Grant:
        options, renewer = claim.options, self._renewer(claim.options.timing)
        if claim.grant and await renewer.resumed(claim.grant):
            return claim.grant
        if releasing := self._give_back(
            claim
        ):  # an evicted lease blocks the key until it is released or expires
            await asyncio.wait([releasing], timeout=RELEASE_TIMEOUT)
        claim.grant, claim.delivered = None, False
        began = now()
        while True:
            try:
                claim.grant = Grant(
                    self.runtime,
                    await self._request(options, began),
                    options.timing,
                    options.at_least,
                )
                self._grants[claim.grant] = claim
                if not claim.grant.fence():
                    renewer.add(claim.grant)
                    return claim.grant
                self.runtime.warn(
                    f"{options.key!r} was granted too late to be used: is the ttl too short?"
                )
                await asyncio.wait([self._release([claim.grant])], timeout=RELEASE_TIMEOUT)
                raise LeaseError("LEASE_LOST", f"{options.key!r} was granted too late to be used")
            except LeaseError as error:
                if error.reason != "LEASE_LOST" or now() >= began + max(
                    options.wait, self._timeout
                ):
                    raise

    async def _request(self, options: Options, began: float) -> Response:
        """Acquires under one request ID."""
        body = {
            "key": options.key,
            "ttl_ms": math.ceil(options.duration * 1000),
            "request_id": secrets.token_hex(16),
        }
        request, queue, end = (
            Request("acquire", self.fields | body),
            self._queue(options.key),
            began + options.wait,
        )
        if now() < end:
            async with queue.polling(end) as first:
                if first:
                    with self._resolving(request, options, began):
                        wait = Wait(
                            self._transport,
                            request,
                            min(options.timing.ttl / 4, options.timing.interval),
                        )
                        return await wait.run(began=began, end=end) or await self._try(
                            request, now() + self._timeout
                        )
        end = now() + self._timeout
        async with queue.trying(end):
            with self._resolving(request, options, began):
                return await self._try(request, end)

    async def _try(self, request: Request, end: float) -> Response:
        while True:
            try:
                return await Call(self._transport, request, end - now()).run()
            except LeaseError as error:
                delay = backoff(0, error)
                if not error.retry_after or now() + delay >= end:
                    raise
            await asyncio.sleep(delay)

    @contextlib.contextmanager
    def _resolving(self, request: Request, options: Options, began: float) -> Iterator[None]:
        """Takes over the acquire if the block ends without learning its outcome."""
        try:
            yield
        except (LeaseError, asyncio.CancelledError) as error:
            if request.unknown and not (isinstance(error, LeaseError) and is_conclusive(error)):
                self._queue(options.key).defer_to(
                    self._clean_up(self._resolve(request, options, began), [])
                )
            raise

    async def _resolve(self, request: Request, options: Options, began: float) -> None:
        timeout = max(self._timeout, options.duration)
        # A new poll displaces one whose connection a proxy or a forked child keeps open.
        retry = (
            poll_request(request, 0.001, began)
            if options.wait
            else Request("acquire", request.body)
        )
        async with self._queue(options.key).resolving(now() + timeout) as first:
            if not first:
                return
            try:
                response = await self._try(retry, now() + timeout)
            except LeaseError as error:
                has_capacity = (
                    options.key not in self._unresolved and len(self._unresolved) < MAX_UNRESOLVED
                )
                if is_transient(error) and has_capacity and not self.stopping:
                    self._unresolved[options.key] = asyncio.create_task(
                        self._resolve_loop(retry, options)
                    )
                raise
            await self._release([Grant(self.runtime, response, options.timing, 0)])

    async def _resolve_loop(self, retry: Request, options: Options) -> None:
        """Repeats an abandoned acquire until the cluster responds, and releases its grant."""
        while True:
            await asyncio.sleep(RELEASE_RETRY_DELAY)
            try:
                response = await self._try(Request("acquire", retry.body), now() + self._timeout)
                self._release([Grant(self.runtime, response, options.timing, 0)])
            except LeaseError as error:
                if is_transient(error):
                    continue
            del self._unresolved[options.key]
            return

"""Acquires and releases leases, for both the blocking and the asyncio methods of Holder.

A Claim records one caller's interest in a key. A Grant is the local state of the lease that it
gets. grant.fence() returns why the lease is not held, or None if it is. A grant is "settled" once
there is nothing left to release. The "client's loop" is the event loop on the client's background
thread, and a "block" is the body of an application's `with` statement.

An acquire is idempotent: repeating it with the same request ID returns the same grant, or
LEASE_LOST if that grant has ended. An acquire that waits is sent as a series of "polls", each of
which the leader keeps in the key's queue for a short time.
"""

import asyncio
import contextlib
import math
import secrets
import weakref
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

from ._batches import release
from ._call import Call
from ._claim import Claim, Options
from ._clock import now
from ._errors import ClosedError, LeaseError, is_conclusive, is_transient
from ._grant import EXPIRED, RELEASED, Grant, Timing
from ._key_queue import KeyQueue
from ._nesting import Nesting
from ._records import JSON, Record
from ._renewer import Renewer
from ._retry import backoff
from ._runtime import RELEASE_TIMEOUT
from ._transport import Request, Response, Transport
from ._wait import Wait, poll_request

RELEASE_RETRY_DELAY = 0.25  # between calls, each of which retries until its timeout
# The limit on abandoned acquires that are retried throughout an outage. The earliest are kept,
# because those sent after the cluster became unreachable cannot have been granted.
MAX_UNRESOLVED = 1000
SHORTEST_POLL = 0.001


class Core:
    """The state of a Holder in one process. Its methods run on the client's loop.

    A caller creates a Claim, passes it to acquire(), and last to finish(). In between, a Renewer
    renews the lease. A claim is "delivered" once the application has seen its grant. It is "scoped"
    if it belongs to a block or function, which releases the lease when it ends.

    An acquire passes through these methods:

        acquire     runs the rest as a task, which finish() or a shutdown can cancel
        _acquire    starts over with a new request ID if a grant has ended before it could be used
        _request    waits behind this client's other callers for the key, and then asks the cluster
        _accept     hands the grant to the renewer

    A caller that gives up must not leave its key taken. So the core runs two kinds of background
    task, called cleanups:

    - A release, which continues when its caller stops waiting.
    - The cleanup of an abandoned acquire, one that may have been granted although its caller
      has left. The core repeats it with the same request ID, and releases the grant, if any.

    A shutdown or an exit waits for cleanups. If an outage outlasts a cleanup, a retry loop takes
    over, for which an exit does not wait.
    """

    def __init__(self, transport: Transport, fields: JSON, timeout: float) -> None:
        self.runtime = transport.runtime
        self.fields = fields  # the owner and attributes, which every acquire sends
        self.stopping = False
        self.nesting = Nesting()  # used on the application's threads
        self._transport = transport
        self._timeout = timeout
        self._renewers: weakref.WeakValueDictionary[Timing, Renewer] = weakref.WeakValueDictionary()

        # The claims that are not finished.
        self._claims: set[Claim] = set()
        # The leases that are not released. That includes lost ones, which can still block a key.
        self._grants: dict[Grant, Claim] = {}
        # The running cleanups, each with the leases that it releases.
        self._cleanups: dict[asyncio.Task[None], list[Grant]] = {}
        # Set whenever an acquire, a claim or a cleanup ends.
        self._changed = asyncio.Event()

        # The leases whose release has timed out, and the _release_loop that retries them.
        self._overdue_releases: set[Grant] = set()
        self._release_loop_task: asyncio.Task[None] | None = None
        # By key, the _overdue_acquire_loop of the first acquire whose cleanup has timed out.
        self._overdue_acquires: dict[str, asyncio.Task[None]] = {}

    def busy(self) -> bool:
        """Reports whether any claim or cleanup is unfinished."""
        return bool(self._claims or self._cleanups)

    async def acquire(self, claim: Claim) -> Grant:
        """Acquires the key, or resumes the claim's fenced lease. On failure, call finish()."""
        if self.stopping:
            raise ClosedError("the holder is shut down")
        self.runtime.dependents.add(self)
        self._claims.add(claim)

        task = asyncio.create_task(self._acquire(claim))
        claim.task = task
        await asyncio.wait([task])
        claim.task = None
        self._changed.set()

        if task.cancelled():
            raise ClosedError("the holder is shut down")
        grant = task.result()
        if self.stopping:
            raise ClosedError("the holder is shut down")
        return grant

    async def finish(self, claim: Claim) -> None:
        """Stops acquiring, and releases the lease. A slow release continues in the background."""
        claim.finalizer = None
        if claim.task:
            claim.task.cancel()
            await asyncio.wait([claim.task])

        releasing = self._release_claim(claim)
        self._claims.discard(claim)
        self._changed.set()
        if releasing and claim.delivered:
            await asyncio.wait([releasing], timeout=RELEASE_TIMEOUT)

    async def renew(self, grant: Grant, timing: Timing) -> None:
        await self._renewer(timing).renew(grant)

    async def release(self, grant: Grant) -> None:
        """Releases a lease, or raises. After a timeout, the release continues in the background."""
        releasing = self._start_release([grant])
        await asyncio.wait([releasing], timeout=self._timeout)
        if not releasing.done():
            raise LeaseError(
                "OUTCOME_UNKNOWN", f"the release of {grant.record.key!r} is not confirmed yet"
            )
        releasing.result()

    # Shutting down.

    async def shutdown(self, timeout: float, enclosing: set[Grant]) -> list[Record]:
        """Implements Holder.shutdown. enclosing has the leases of the blocks that called it."""
        # Retry the overdue releases once more, and note all leases that the result must cover.
        self._start_release(list(self._overdue_releases))
        grants = set(self._grants)
        for releasing in self._cleanups.values():
            grants.update(releasing)

        # A block releases its own lease when it ends.
        self._stop(lambda claim: not claim.scoped)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._wait_while(lambda: self._busy_outside(enclosing))
        for renewer in list(self._renewers.values()):
            await renewer.close()

        unreleased = [grant for grant in grants if not grant.settled]
        # The calling blocks release their leases after this returns, so they need no warning.
        keys = [grant.record.key for grant in unreleased if grant not in enclosing]
        if keys:
            self.runtime.warn(
                f"{len(keys)} lease(s) were not released and will expire, such as {keys[0]!r}"
            )
        return [grant.record for grant in unreleased]

    async def drain(self, *, release: bool) -> None:
        """Ends all waits and completes the cleanups. `release` also releases all leases.

        That is safe only if no work can still run. The runtime calls this at a close or an exit.
        """

        def releasable(claim: Claim) -> bool:
            # Once the client is closed, the application cannot receive a grant any more.
            return release or (self.runtime.closed and not claim.delivered)

        self._stop(releasable)
        await self._wait_while(self._acquiring_or_cleaning_up)

    def _busy_outside(self, enclosing: set[Grant]) -> bool:
        """Like busy, but ignores the claims of the given leases."""
        if self._cleanups:
            return True
        return any(claim.grant not in enclosing for claim in self._claims)

    def _acquiring_or_cleaning_up(self) -> bool:
        return bool(self._cleanups) or any(claim.task for claim in self._claims)

    def _stop(self, releasable: Callable[[Claim], bool]) -> None:
        """Cancels acquires and retry loops, releases what it may, and tells other work to stop."""
        self.stopping = True
        self._overdue_releases.clear()
        for task in self._overdue_acquires.values():
            task.cancel()
        if self._release_loop_task:
            self._release_loop_task.cancel()
        for claim in self._claims:
            if claim.task:
                claim.task.cancel()

        self._start_release([grant for grant, claim in self._grants.items() if releasable(claim)])
        for grant in self._grants:
            grant.signal()

    async def _wait_while(self, condition: Callable[[], bool]) -> None:
        while condition():
            self._changed.clear()
            await self._changed.wait()

    # Acquiring.

    async def _acquire(self, claim: Claim) -> Grant:
        options = claim.options
        renewer = self._renewer(options.timing)

        # Holder.run(reacquire=True) calls acquire again after its work was fenced. The claim then
        # still has its old lease, which a renewal may resume at the same epoch.
        if claim.grant:
            resumed = await renewer.resumed(claim.grant)
            if resumed:
                return claim.grant
        # If that lease was evicted, it blocks the key until it is released or expires.
        releasing = self._release_claim(claim)
        if releasing:
            await asyncio.wait([releasing], timeout=RELEASE_TIMEOUT)
        claim.grant = None
        claim.delivered = False

        began = now()
        retry_until = began + max(options.wait, self._timeout)
        while True:
            try:
                response = await self._request(options, began)
                return await self._accept(claim, response, renewer)
            except LeaseError as error:
                # LEASE_LOST means that a grant has ended unused, so a new request may succeed.
                if error.reason != "LEASE_LOST" or now() >= retry_until:
                    raise

    async def _accept(self, claim: Claim, response: Response, renewer: Renewer) -> Grant:
        """Starts to renew a new grant. If it arrived past its deadline, releases it and raises."""
        options = claim.options
        grant = Grant(self.runtime, response, options.timing, options.at_least)
        claim.grant = grant
        self._grants[grant] = claim
        if not grant.fence():
            renewer.add(grant)
            return grant

        problem = f"{options.key!r} was granted too late to be used"
        self.runtime.warn(f"{problem}: is the ttl too short?")
        releasing = self._start_release([grant])
        await asyncio.wait([releasing], timeout=RELEASE_TIMEOUT)
        raise LeaseError("LEASE_LOST", problem)

    async def _request(self, options: Options, began: float) -> Response:
        """Acquires under one request ID."""
        body = {
            "key": options.key,
            "ttl_ms": math.ceil(options.duration * 1000),
            "request_id": secrets.token_hex(16),
        }
        request = Request("acquire", self.fields | body)
        queue = self._queue(options.key)

        end = began + options.wait
        if now() < end:
            async with queue.polling(end) as admitted:
                if admitted:
                    with self._clean_up_if_abandoned(request, options, began):
                        return await self._poll(request, options, began)

        # The caller does not wait, or its time ran out behind other callers of this client.
        end = now() + self._timeout
        async with queue.trying(end):
            with self._clean_up_if_abandoned(request, options, began):
                return await self._call_until(request, end)

    async def _poll(self, request: Request, options: Options, began: float) -> Response:
        """Waits in the cluster's queue. When the time is up, asks once more without waiting."""
        # A lease counts from when the granted poll was sent, so long polls would use up its TTL.
        longest_poll = min(options.timing.ttl / 4, options.timing.interval)
        wait = Wait(self._transport, request, longest_poll)
        response = await wait.run(began=began, end=began + options.wait)
        if response:
            return response
        return await self._call_until(request, now() + self._timeout)

    async def _call_until(self, request: Request, end: float) -> Response:
        """Makes a call, and repeats it until end while the cluster says to retry later."""
        while True:
            try:
                return await Call(self._transport, request, end - now()).run()
            except LeaseError as error:
                delay = backoff(0, error)
                if not error.retry_after or now() + delay >= end:
                    raise
            await asyncio.sleep(delay)

    def _renewer(self, timing: Timing) -> Renewer:
        """Returns the renewer that all leases with this timing share."""
        renewer = self._renewers.get(timing)
        if not renewer:
            renewer = Renewer(self._transport, self.fields["owner"], timing, self._untrack_later)
            self._renewers[timing] = renewer
        return renewer

    def _queue(self, key: str) -> KeyQueue:
        """Returns the queue in which this client's callers take turns to ask for the key."""
        return self._transport.queues.setdefault(key, KeyQueue())

    # Releasing.

    def _release_claim(self, claim: Claim) -> asyncio.Task[None] | None:
        """Starts to release the claim's lease, if it has one."""
        grant = claim.grant
        if not grant:
            return None
        if claim.delivered:
            fence = grant.fence()
            if fence and fence.fence_reason == EXPIRED and not grant.stop.done:
                # The renewer usually gives this warning, but has not noticed the expiry yet.
                self.runtime.warn(str(fence))

        releasing = self._start_release([grant])
        if not claim.delivered:
            # Make this client's other callers wait for the release, or they would find the key held
            # by a lease that nobody has used.
            self._queue(claim.options.key).defer_to(releasing)
        return releasing

    def _start_release(self, grants: list[Grant]) -> asyncio.Task[None]:
        """Fences the leases, and starts a cleanup that tries to release them until they expire."""
        timeout = self._timeout
        for grant in grants:
            grant.end(RELEASED, "it was released")
            if claim := self._grants.get(grant):
                timeout = max(timeout, claim.options.duration)
                if not claim.delivered:
                    grant.keep_until = -math.inf  # no work has run, so at_least does not apply
                self._renewer(claim.options.timing).drop(grant)
                self._untrack(grant)
        return self._start_cleanup(release(self._transport, grants, timeout), grants)

    def _start_cleanup(
        self, work: Coroutine[Any, Any, None], grants: list[Grant]
    ) -> asyncio.Task[None]:
        """Runs work as a cleanup. grants are the leases that it releases."""
        task = asyncio.create_task(work)
        self._cleanups[task] = grants
        task.add_done_callback(self._on_cleanup_ended)
        return task

    def _on_cleanup_ended(self, task: asyncio.Task[None]) -> None:
        grants = self._cleanups.pop(task)
        self._changed.set()
        if task.cancelled():
            return
        error = task.exception()
        if error and grants:
            self._release_failed(grants, error)

    def _release_failed(self, grants: list[Grant], error: BaseException) -> None:
        """Passes the leases to _release_loop if a retry can help, or else lets them expire."""
        key = grants[0].record.key
        if self.stopping or not is_transient(error):
            self.runtime.warn(f"cannot release {key!r}, which will expire: {error}")
            return
        self.runtime.warn(f"cannot release {key!r}; retrying in the background: {error}")
        self._overdue_releases.update(grants)
        if not self._release_loop_task:
            self._release_loop_task = asyncio.create_task(self._release_loop())

    async def _release_loop(self) -> None:
        """Retries the overdue releases until the cluster responds.

        The cluster's clock pauses in an outage, so the leases may not have expired there.
        """
        while self._overdue_releases:
            await asyncio.sleep(RELEASE_RETRY_DELAY)
            grants = list(self._overdue_releases)
            try:
                await release(self._transport, grants, self._timeout)
            except LeaseError as error:
                if is_transient(error):
                    continue
                self._release_failed(grants, error)
            self._overdue_releases.difference_update(grants)
        self._release_loop_task = None

    def _untrack_later(self, grant: Grant) -> None:
        """Stops tracking a lost lease later, when it can no longer block its key."""
        if claim := self._grants.get(grant):
            asyncio.get_running_loop().call_later(claim.options.duration, self._untrack, grant)

    def _untrack(self, grant: Grant) -> None:
        """Stops tracking a lease. Its claim goes too, unless a block or an acquire uses it."""
        claim = self._grants.pop(grant, None)
        if claim and not claim.scoped and not claim.task:
            self._claims.discard(claim)

    # Cleaning up abandoned acquires.

    @contextlib.contextmanager
    def _clean_up_if_abandoned(
        self, request: Request, options: Options, began: float
    ) -> Iterator[None]:
        """Starts a cleanup if the block ends without learning whether request was granted."""
        try:
            yield
        except (LeaseError, asyncio.CancelledError) as error:
            rejected = isinstance(error, LeaseError) and is_conclusive(error)
            if request.maybe_applied and not rejected:
                queue = self._queue(options.key)
                cleanup = self._start_cleanup(self._repeat_and_release(request, options, began), [])
                queue.defer_to(cleanup)
            raise

    async def _repeat_and_release(self, request: Request, options: Options, began: float) -> None:
        """Repeats an abandoned acquire, and releases its grant."""
        key = options.key
        timeout = max(self._timeout, options.duration)
        if options.wait:
            # The cancelled poll may still be queued, if a proxy or a forked child keeps its
            # connection open. Only a newer poll removes it, so repeat the acquire as a poll.
            retry = poll_request(request, SHORTEST_POLL, began)
        else:
            retry = Request("acquire", request.body)

        async with self._queue(key).resolving(now() + timeout) as admitted:
            if not admitted:
                return
            try:
                response = await self._call_until(retry, now() + timeout)
            except LeaseError as error:
                # The outage has outlasted this cleanup, so a retry loop takes over.
                has_capacity = (
                    key not in self._overdue_acquires
                    and len(self._overdue_acquires) < MAX_UNRESOLVED
                )
                if is_transient(error) and has_capacity and not self.stopping:
                    self._overdue_acquires[key] = asyncio.create_task(
                        self._overdue_acquire_loop(retry, options)
                    )
                raise
            await self._start_release([Grant(self.runtime, response, options.timing, at_least=0)])

    async def _overdue_acquire_loop(self, retry: Request, options: Options) -> None:
        """Repeats an abandoned acquire until the cluster responds, and releases its grant."""
        while True:
            await asyncio.sleep(RELEASE_RETRY_DELAY)
            try:
                response = await self._call_until(
                    Request("acquire", retry.body), now() + self._timeout
                )
                self._start_release([Grant(self.runtime, response, options.timing, at_least=0)])
            except LeaseError as error:
                if is_transient(error):
                    continue
            del self._overdue_acquires[options.key]
            return

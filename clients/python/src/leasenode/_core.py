"""Tracks a Holder's leases from acquire to release, for its blocking and its asyncio methods.

A Claim is one caller's request for a key, and a Grant is the local state of the lease that it gets.
For `with holder.lock("a"):`, the steps are:

1. acquire(claim) requests the key, stores the Grant in claim.grant, and has a Renewer renew it.
2. The caller hands the lease to the application, and sets claim.delivered. If the caller is
   interrupted before that, the lease is released without having been used.
3. The body of the `with` statement, the "block", runs.
4. finish(claim) starts a "cleanup": a background task that releases the lease.

A lease from Holder.acquire has no block that would release it, so its claim.scoped is False.
"""

import asyncio
import contextlib
import math
import weakref
from collections.abc import Callable

from ._abandoned import AbandonedAcquires
from ._acquirer import Acquirer
from ._claim import Claim
from ._cleanups import Cleanups
from ._clock import MAX_SLEEP, now
from ._errors import ClosedError, LeaseError
from ._exit import work_may_be_running
from ._grant import EXPIRED, RELEASED, Grant
from ._nesting import Nesting
from ._records import JSON, Record
from ._renewer import Renewer
from ._request import Response
from ._runtime import RELEASE_TIMEOUT
from ._timing import Timing
from ._transport import Transport


class Core:
    """The state of a Holder in one process. Its methods run on the client's event loop."""

    def __init__(self, transport: Transport, fields: JSON, timeout: float) -> None:
        self.runtime = transport.runtime
        self.fields = fields  # the owner and attributes, which every acquire sends
        self.stopping = False
        # Detects a block that waits for its own key. The application's threads use it.
        self.nesting = Nesting()
        self._transport = transport
        self._timeout = timeout
        self._renewers: weakref.WeakValueDictionary[Timing, Renewer] = weakref.WeakValueDictionary()

        # The claims that are not finished.
        self._claims: set[Claim] = set()
        # The leases that are not released. That includes lost leases, because an evicted lease
        # occupies its key until it is released or expires.
        self._grants: dict[Grant, Claim] = {}
        # Set whenever an acquire, a claim or a cleanup ends.
        self._changed = asyncio.Event()

        self._cleanups = Cleanups(transport, timeout, core=self, on_ended=self._changed.set)
        # Frees the key of an acquire that may be granted after its caller has left.
        self._abandoned = AbandonedAcquires(transport, self._cleanups, timeout)
        self._acquirer = Acquirer(transport, fields, self._abandoned, timeout)

    def busy(self) -> bool:
        """Reports whether any claim or cleanup is unfinished."""
        return bool(self._claims) or self._cleanups.busy()

    async def acquire(self, claim: Claim) -> Grant:
        """Acquires the key, or resumes the claim's fenced lease. On failure, call finish()."""
        self._raise_if_stopping()
        self.runtime.dependents.add(self)  # so that the runtime calls drain() before it ends
        self._claims.add(claim)

        # The acquire runs in a task of its own, which finish() and _stop() can cancel.
        task = asyncio.create_task(self._resume_or_acquire(claim))
        claim.task = task
        await asyncio.wait([task])
        claim.task = None
        self._changed.set()

        if task.cancelled():
            raise ClosedError("the holder is shut down")
        grant = task.result()
        self._raise_if_stopping()
        return grant

    def _raise_if_stopping(self) -> None:
        if self.stopping:
            raise ClosedError("the holder is shut down")

    async def finish(self, claim: Claim) -> None:
        """Stops acquiring, and releases the lease. A slow release continues in the background."""
        claim.finalizer = None  # it would call finish() again when the caller is garbage collected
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
        """Implements Holder.shutdown, and returns the records of the leases that remain unreleased.

        The application may call it from inside blocks, whose leases are in enclosing. It does not
        wait for those blocks, because they cannot end until it returns.
        """
        self._cleanups.retry_overdue_now()  # the releases that have timed out in an outage
        grants = {*self._grants, *self._cleanups.releasing()}

        # Release only the leases that have no block. Each block is told to stop, and releases its
        # own lease when it ends. Nothing shows when the other leases' work ends, so work that has
        # just passed a check gets one margin to stop, as it does at a deadline.
        blockless = {claim for claim in self._grants.values() if not claim.scoped}
        for claim in blockless:
            if claim.grant and not claim.grant.released:
                claim.grant.min_keep = claim.options.timing.margin
        self._stop(releasable=blockless.__contains__)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await self._wait_until_idle(awaited=lambda claim: claim.grant not in enclosing)
        for renewer in list(self._renewers.values()):
            await renewer.close()

        unreleased = [grant for grant in grants if not grant.nothing_to_release]
        # The enclosing blocks release their leases after this returns, so they need no warning.
        self._warn_of_unreleased([grant for grant in unreleased if grant not in enclosing])
        return [grant.record for grant in unreleased]

    def _warn_of_unreleased(self, grants: list[Grant]) -> None:
        if grants:
            key = grants[0].record.key
            self.runtime.warn(
                f"{len(grants)} lease(s) were not released and will expire, such as {key!r}"
            )

    async def drain(self, *, release_all: bool) -> None:
        """Ends all waits and completes the cleanups, when the client closes or the program exits.

        release_all also releases all leases, which is safe only if no work can still run.
        """

        def releasable(claim: Claim) -> bool:
            # Once the client is closed, the application cannot receive a grant any more.
            return release_all or (self.runtime.closed and not claim.delivered)

        self._stop(releasable)
        await self._wait_until_idle(awaited=lambda claim: claim.acquiring)

    def _stop(self, releasable: Callable[[Claim], bool]) -> None:
        """Stops acquiring, releases the releasable leases, and tells all other work to stop."""
        self.stopping = True
        self._abandoned.stop_retries()
        self._cleanups.stop_retries()
        for claim in self._claims:
            if claim.task:
                claim.task.cancel()

        self._start_release([grant for grant, claim in self._grants.items() if releasable(claim)])
        for grant in self._grants:
            grant.signal()

    async def _wait_until_idle(self, awaited: Callable[[Claim], bool]) -> None:
        """Waits until no cleanup runs, and awaited() is false for every unfinished claim."""
        while self._cleanups.busy() or any(map(awaited, self._claims)):
            self._changed.clear()
            await self._changed.wait()

    # Acquiring.

    async def _resume_or_acquire(self, claim: Claim) -> Grant:
        renewer = self._renewer(claim.options.timing)

        # Holder.run(reacquire=True) calls acquire again after its work was fenced. The claim then
        # still has its old lease, which a renewal may resume at the same epoch.
        if claim.grant:
            # The previous run of the work may have left a step running.
            while (left := claim.grant.keep_until - now()) > 0:
                await asyncio.sleep(min(MAX_SLEEP, left))
            resumed = await renewer.resumed(claim.grant)
            if resumed:
                return claim.grant
        # Release the old lease first. If it was evicted, it would block the key until it expires.
        releasing = self._release_claim(claim)
        if releasing:
            await asyncio.wait([releasing], timeout=RELEASE_TIMEOUT)
        claim.grant = None
        claim.delivered = False
        return await self._acquire_new(claim, renewer)

    async def _acquire_new(self, claim: Claim, renewer: Renewer) -> Grant:
        options = claim.options
        began = now()
        retry_until = began + max(options.wait, self._timeout)
        cause = None
        while True:
            try:
                response = await self._acquirer.request(options, began, cause)
                return await self._accept(claim, response, renewer)
            except LeaseError as error:
                # LEASE_LOST means that a grant has ended unused, so a new request may succeed.
                if error.reason != "LEASE_LOST" or now() >= retry_until:
                    raise
                cause = error

    async def _accept(self, claim: Claim, response: Response, renewer: Renewer) -> Grant:
        """Starts to renew a new grant. If it arrived past its deadline, releases it and raises."""
        options = claim.options
        grant = Grant(self.runtime, response, options.timing, options.at_least)
        claim.grant = grant
        self._grants[grant] = claim
        held = not grant.fence()
        if held:
            renewer.add(grant)
            return grant

        problem = f"{options.key!r} was granted too late to be used"
        self.runtime.warn(f"{problem}: the cluster or this process is too slow for the ttl")
        releasing = self._start_release([grant])
        await asyncio.wait([releasing], timeout=RELEASE_TIMEOUT)
        raise LeaseError("LEASE_LOST", problem)

    def _renewer(self, timing: Timing) -> Renewer:
        """Returns the renewer that all leases with this timing share."""
        renewer = self._renewers.get(timing)
        if not renewer:
            renewer = Renewer(self._transport, self.fields["owner"], timing, self._untrack_later)
            self._renewers[timing] = renewer
        return renewer

    # Releasing.

    def _release_claim(self, claim: Claim) -> asyncio.Task[None] | None:
        """Starts to release the claim's lease, if it has one."""
        grant = claim.grant
        if not grant:
            return None
        if claim.delivered:
            self._warn_of_unnoticed_expiry(grant)
        # A second interruption can skip the code with which a block handles the first.
        if claim.block_thread and work_may_be_running(claim.block_thread):
            grant.keep_for(claim.options.timing.margin)

        releasing = self._start_release([grant])
        if not claim.delivered:
            # Make this client's other callers wait for the release, or they would find the key held
            # by a lease that nobody has used.
            self._transport.queue(claim.options.key).add_cleanup(releasing)
        return releasing

    def _warn_of_unnoticed_expiry(self, grant: Grant) -> None:
        """Warns if a lease is past its deadline, and the renewer has not reported that yet."""
        fence = grant.fence()
        if fence and fence.fence_reason == EXPIRED and not grant.stop.done:
            self.runtime.warn(str(fence))

    def _start_release(self, grants: list[Grant]) -> asyncio.Task[None]:
        """Fences the leases, and starts a cleanup that tries to release them until they expire."""
        timeout = self._timeout
        none_is_held = all(grant.fence() for grant in grants)  # they are lost, or released before
        for grant in grants:
            grant.end(RELEASED, "it was released")
            if claim := self._grants.get(grant):
                timeout = max(timeout, claim.options.duration)
                self._prepare_release(grant, claim)
        return self._cleanups.start_release(grants, timeout, paid=none_is_held)

    def _prepare_release(self, grant: Grant, claim: Claim) -> None:
        """Stops renewing and tracking a lease that is about to be released."""
        if not claim.delivered:
            # The at_least option keeps a key taken for a minimum time, even after a release. No
            # work has run under this lease, so free the key now.
            grant.keep_until = -math.inf
            grant.min_keep = 0
        self._renewer(claim.options.timing).drop(grant)
        self._untrack(grant)

    def _untrack_later(self, grant: Grant) -> None:
        """Stops tracking a lost lease after its TTL. Until then, it may still need a release."""
        if claim := self._grants.get(grant):
            asyncio.get_running_loop().call_later(claim.options.duration, self._untrack, grant)

    def _untrack(self, grant: Grant) -> None:
        """Stops tracking a lease, and also its claim unless a block or an acquire still uses it."""
        claim = self._grants.pop(grant, None)
        if claim and not claim.scoped and not claim.acquiring:
            self._claims.discard(claim)

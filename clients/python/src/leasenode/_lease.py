"""The public Lease, and the Caller that obtains it and releases it.

This code runs on the application's threads. The real work happens in the Core, on the client's
background thread, and runtime.call runs a function there. A `with` statement takes these steps:

    caller.acquire()   passes the Claim (the request for a key) to the Core, which returns a Grant
    Lease(...)         wraps the Grant, the state of the lease, for the application
    Run(lease)         watches for the loss of the lease while the body (the "block") runs
    caller.finish()    releases the key

grant.fence() returns None while the lease is held, and otherwise the error that says why it is not.
"""

import asyncio
import contextlib
import math
import sys
import weakref
from collections.abc import AsyncIterator, Iterator
from functools import partial
from types import FrameType
from typing import Any, Self

from ._claim import Claim
from ._clock import MAX_SLEEP, now
from ._core import Core
from ._errors import ClosedError, FencedError, require
from ._grant import EXPIRED, RELEASED, Grant
from ._run import Run
from ._steps import Steps


class Lease:
    """A granted key. By default, it is renewed in the background until it is released or lost.

    A lease that misses its deadline is held again, at the same epoch, if a later renewal succeeds.
    In `with` or `async with`, it behaves like a block of Holder.lock. It stays fenced once its
    block or work has ended. It is safe for concurrent use.
    """

    def __init__(self, core: Core, claim: Claim, grant: Grant) -> None:
        self._core = core
        self._claim = claim
        self._grant = grant
        # With reacquire, the grant can outlive a run of the work. Each run has a Lease of its own.
        self._run_has_ended = False
        self._steps = Steps()

    def __repr__(self) -> str:
        return f"Lease(key={self.key!r}, epoch={self.epoch}, held={self.held})"

    @property
    def key(self) -> str:
        return self._grant.record.key

    @property
    def epoch(self) -> int:
        """The fencing token, below 2**63. Send it with each read and write."""
        return self._grant.record.epoch

    @property
    def forgotten_at_epoch(self) -> int:
        """State written at this epoch or a lower one counts as erased. Renewals refresh it."""
        return self._grant.forgotten_at_epoch

    @property
    def held(self) -> bool:
        """Whether this process is the owner now. It reads the clock, so a pause cannot fool it."""
        return self._fence() is None

    @property
    def remaining(self) -> float:
        """Seconds for which the lease stays held without another renewal."""
        return max(0, self._grant.deadline - now()) if self.held else 0

    def check(self) -> None:
        """Raises FencedError unless the lease is held. Call it before each exclusive action."""
        if fence := self._fence():
            raise fence

    def wait(self, timeout: float = math.inf) -> bool:
        """Blocks until a fence or a shutdown tells the work to stop. Returns False on timeout."""
        end = now() + timeout
        stop = self._grant.stop
        while self.held and not stop.done and not self._core.stopping:
            if now() >= end:
                return False
            stop.wait(min(MAX_SLEEP, self.remaining, end - now()))
        return True

    def renew(self) -> None:
        """Renews the lease now, as manual renewal requires.

        It tries for up to the ttl minus the margin. Raises a LeaseError with the reason LEASE_LOST
        if the cluster has ended the lease, and FencedError if it is already known to have ended.
        After any other error, the lease keeps its deadline.
        """
        self._check_renewable()
        self._core.runtime.call(partial(self._core.renew, self._grant, self._claim.options.timing))

    async def renew_async(self) -> None:
        """See renew."""
        self._check_renewable()
        await self._core.runtime.call_async(
            partial(self._core.renew, self._grant, self._claim.options.timing)
        )

    def release(self) -> None:
        """Fences the lease immediately and releases the key. Call it after the work has stopped.

        The key stays taken for its `at_least` option. After a timeout or an interruption, the
        release continues in the background. It sends nothing in a forked child, or after the client
        is closed.
        """
        self._end()
        with contextlib.suppress(ClosedError):
            self._core.runtime.call(lambda: self._core.release(self._grant))

    async def release_async(self) -> None:
        """See release."""
        self._end()
        with contextlib.suppress(ClosedError):
            await self._core.runtime.call_async(lambda: self._core.release(self._grant))

    def __enter__(self) -> Self:
        # Frame 1 is that of the application's `with` statement. It serves to detect a nested wait
        # for the same key.
        self._block = self._caller_for_block().block(sys._getframe(1), self)
        self._block.__enter__()
        return self

    def __exit__(self, *error: Any) -> None:
        self._block.__exit__(*error)

    async def __aenter__(self) -> Self:
        self._block_async = self._caller_for_block().block_async(sys._getframe(1), self)
        await self._block_async.__aenter__()
        return self

    async def __aexit__(self, *error: Any) -> None:
        await self._block_async.__aexit__(*error)

    def _fence(self) -> FencedError | None:
        # This comes first, so that a block that ends now knows of every check that has passed.
        self._steps.note_check(self._claim.block_thread)
        fence = self._grant.fence()
        if self._run_has_ended and not fence:
            detail = f"{self.key!r} is not held at epoch {self.epoch}: its work has ended"
            return FencedError(RELEASED, detail)
        return fence

    def _end(self) -> None:
        """Fences the lease for its release."""
        self._grant.end(RELEASED, "it was released")
        # A finally clause also runs after an interruption, when the work has not stopped.
        error = sys.exception()
        if error is not None and self._steps.may_be_running(self, error):
            self._grant.keep_for(self._claim.options.timing.margin)

    def _check_renewable(self) -> None:
        fence = self._fence()
        # A missed deadline is the only fence that a renewal can undo.
        if fence and fence.fence_reason != EXPIRED:
            raise fence

    def _caller_for_block(self) -> "Caller":
        """Returns a Caller that releases this lease at the end of a block.

        A second block is rejected, because its end would release the key while the first runs.
        """
        # claim.scoped means that a block releases the lease. Test and set it in one statement
        # without a call, so that no other thread runs between the read and the write.
        already_used, self._claim.scoped = self._claim.scoped, True
        if already_used:
            self.check()  # raises FencedError if the first block has already released the lease
        require(not already_used, "lease", "used in only one block")
        return Caller(self._core, self._claim)


class Caller:
    """Acquires the key of one Claim, and gives it up in finish(). Both steps wait for the Core."""

    def __init__(self, core: Core, claim: Claim) -> None:
        self._core = core
        self.claim = claim

        def finish_claim(_: object) -> None:
            core.runtime.submit(lambda: core.finish(claim))

        # An exception from a signal handler can skip even the finally clause that calls finish().
        # The claim is then finished when this object is garbage-collected.
        claim.finalizer = weakref.ref(self, finish_claim)

    def acquire(self) -> Lease:
        self._check_nesting(blocked_loop=asyncio._get_running_loop())
        grant = self._core.runtime.call(partial(self._core.acquire, self.claim))
        return self._deliver(grant)

    async def acquire_async(self) -> Lease:
        self._check_nesting(blocked_loop=None)
        grant = await self._core.runtime.call_async(partial(self._core.acquire, self.claim))
        return self._deliver(grant)

    def finish(self) -> None:
        with contextlib.suppress(ClosedError):
            self._core.runtime.call(partial(self._core.finish, self.claim))

    async def finish_async(self) -> None:
        with contextlib.suppress(ClosedError):
            await self._core.runtime.call_async(partial(self._core.finish, self.claim))

    @contextlib.contextmanager
    def block(self, frame: FrameType, lease: Lease | None = None) -> Iterator[Lease]:
        """Runs a block under the given lease or a newly acquired one, and then releases it."""
        try:
            if not lease:
                lease = self.acquire()
            with Run(lease).checked(frame):
                yield lease
        finally:
            self.finish()

    @contextlib.asynccontextmanager
    async def block_async(
        self, frame: FrameType, lease: Lease | None = None
    ) -> AsyncIterator[Lease]:
        try:
            if not lease:
                lease = await self.acquire_async()
            async with Run(lease).cancelling(frame):
                yield lease
        finally:
            await self.finish_async()

    def _check_nesting(self, blocked_loop: object) -> None:
        """Raises if an unlimited wait would deadlock, as it does inside a block of the same key.

        A synchronous wait inside async code also blocks that thread's event loop, and so any task
        on it that holds the key. blocked_loop is that loop, or None.
        """
        if self.claim.options.wait == math.inf:
            self._core.nesting.check(self.claim.options.key, blocked_loop)

    def _deliver(self, grant: Grant) -> Lease:
        """Wraps the grant for the application, and records that work may now run under it."""
        lease = Lease(self._core, self.claim, grant)
        self.claim.delivered = True
        if not self.claim.scoped:
            # No block releases this lease, so it must survive the garbage collection of the Caller.
            self.claim.finalizer = None
        return lease

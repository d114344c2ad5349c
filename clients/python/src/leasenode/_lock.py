"""Adapts the core to the caller's thread or task."""

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator, Iterator
from types import TracebackType

from ._core import Claim, Core
from ._errors import ClosedError, FencedError
from ._grant import RELEASED, Grant
from ._lease import Lease


class Caller:
    """The application's side of a Claim."""

    def __init__(self, core: Core, claim: Claim) -> None:
        self._core, self._claim = core, claim

    def acquire(self) -> Lease:
        return self._deliver(self._core.runtime.call(lambda: self._core.acquire(self._claim)))

    async def acquire_async(self) -> Lease:
        return self._deliver(await self._core.runtime.call_async(lambda: self._core.acquire(self._claim)))

    def finish(self) -> None:
        with contextlib.suppress(ClosedError):
            self._core.runtime.finish(lambda: self._core.finish(self._claim))

    async def finish_async(self) -> None:
        with contextlib.suppress(ClosedError):
            await self._core.runtime.finish_async(lambda: self._core.finish(self._claim))

    def _deliver(self, grant: Grant) -> Lease:
        self._claim.delivered = True
        return Lease(self._core, grant)


class Term:
    """One run of application code under a lease."""

    def __init__(self, lease: Lease) -> None:
        self._grant = lease._grant
        self._runtime = lease._core.runtime
        self._expiry, self._stop = self._grant.expiry, self._grant.stop

    def fence(self) -> FencedError | None:
        """Returns the fence that interrupted the run, even if the lease has since resumed."""
        if self._runtime.forked:
            return None
        fence = self._stop.fence or self._grant.fence()
        if fence and fence.fence_reason != RELEASED:
            return fence
        return None if self._grant.expiry is self._expiry else self._grant.expiry

    @contextlib.contextmanager
    def checked(self) -> Iterator[None]:
        """Raises FencedError before or after the block if the lease was fenced."""
        self._check()
        yield
        self._check()

    def _check(self) -> None:
        if fence := self.fence():
            raise fence

    @contextlib.asynccontextmanager
    async def cancelling(self) -> AsyncIterator[None]:
        """Like checked, and cancels the block when it must stop."""
        loop, scope, active = asyncio.get_running_loop(), asyncio.timeout(None), True

        def cancel() -> None:
            if active and not scope.expired() and (self.fence() or self._stop.fence is None):
                scope.reschedule(loop.time())

        def notify() -> None:
            with contextlib.suppress(RuntimeError):  # the application's loop is closed
                loop.call_soon_threadsafe(cancel)

        try:
            async with scope:
                with self._stop.notifying(notify), self.checked():
                    yield
        except TimeoutError:
            if not scope.expired():
                raise
            raise self.fence() or ClosedError("the holder is shutting down") from None
        finally:
            active = False


class Lock:
    """Holds a key for one `with` or `async with` block. See Holder.lock."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self._used = threading.Lock()

    def __enter__(self) -> Lease:
        self._use()
        self._entered = self._block()
        return self._entered.__enter__()

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._entered.__exit__(kind, error, trace)

    async def __aenter__(self) -> Lease:
        self._use()
        self._entered_async = self._block_async()
        return await self._entered_async.__aenter__()

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        await self._entered_async.__aexit__(kind, error, trace)

    def _use(self) -> None:
        if not self._used.acquire(blocking=False):
            raise RuntimeError("a Lock can be entered only once: call Holder.lock for each block")

    @contextlib.contextmanager
    def _block(self) -> Iterator[Lease]:
        try:
            lease = self._caller.acquire()
            with Term(lease).checked():
                yield lease
        finally:
            self._caller.finish()

    @contextlib.asynccontextmanager
    async def _block_async(self) -> AsyncIterator[Lease]:
        try:
            lease = await self._caller.acquire_async()
            async with Term(lease).cancelling():
                yield lease
        finally:
            await self._caller.finish_async()

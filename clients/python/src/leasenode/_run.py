"""Watches application code for the loss of its lease. It runs on the application's threads.

A "fence" is the error that says why a lease is not held. A frame is that of the application's
`with` statement, by which a nested wait for the same key is detected.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator
from functools import partial
from types import FrameType
from typing import TYPE_CHECKING

from ._errors import ClosedError, FencedError
from ._grant import RELEASED
from ._hard_deadline import HardDeadline

if TYPE_CHECKING:
    from ._lease import Lease


class Run:
    """One run of a block or a work function. It fails if the lease is fenced at any time in it."""

    def __init__(self, lease: "Lease") -> None:
        self._lease = lease
        self._grant = lease._grant
        self._runtime = lease._core.runtime
        self._nesting = lease._core.nesting
        self._earlier_expiry = self._grant.last_expiry  # from before this run, so it does not count
        self._stop = self._grant.stop

    def interruption(self) -> FencedError | None:
        """Returns the fence that interrupted the run, even if the lease has since resumed."""
        if self._runtime.forked:
            return None
        fence = self._stop.fence or self._grant.fence()
        if fence and fence.fence_reason != RELEASED:  # work may release its own lease
            return fence
        return self._missed_deadline()

    def _missed_deadline(self) -> FencedError | None:
        """Returns the fence of a deadline that any thread has seen pass during this run."""
        if self._grant.last_expiry is self._earlier_expiry:
            return None
        return self._grant.last_expiry

    @contextlib.contextmanager
    def checked(self, frame: FrameType) -> Iterator[None]:
        """Raises FencedError before or after the block if the lease was fenced."""
        self._raise_if_interrupted()
        self._lease.check()  # a release is no interruption, but work must not begin after one
        with self._nesting.scope(self._grant, frame), self._hard_deadline():
            yield
        self._raise_if_interrupted()

    def _hard_deadline(self) -> contextlib.AbstractContextManager[None]:
        options = self._lease._claim.options
        if not options.on_hard_deadline:
            return contextlib.nullcontext()
        overdue = partial(options.on_hard_deadline, self._lease)
        return HardDeadline(self._grant, options.timing, overdue).watching(self._runtime)

    def _raise_if_interrupted(self) -> None:
        if fence := self.interruption():
            raise fence

    @contextlib.asynccontextmanager
    async def cancelling(self, frame: FrameType) -> AsyncIterator[None]:
        """Like checked(), but also cancels the block at a fence or a shutdown."""
        loop = asyncio.get_running_loop()
        # This timeout has no deadline. Moving its deadline to the present cancels the block.
        scope = asyncio.timeout(None)
        active = True

        def cancel() -> None:
            if not active or scope.expired():
                return
            # A release by the work itself cancels nothing.
            if self.interruption() or self._stop.shutdown_only:
                scope.reschedule(loop.time())

        try:
            async with scope:
                with (
                    self._stop.notifying(lambda: loop.call_soon_threadsafe(cancel)),
                    self.checked(frame),
                ):
                    yield
        except TimeoutError:
            if not scope.expired():
                raise  # the block raised its own TimeoutError
            raise self.interruption() or ClosedError("the holder is shutting down") from None
        finally:
            active = False

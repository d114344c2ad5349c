"""Makes a `with` block or a work function fail if its lease was not held the whole time.

A check at the end is not enough, because a lease can miss its deadline and then resume:

    0 s  The block starts.
    8 s  The deadline passes without a renewal, so the lease is fenced.
    9 s  A late renewal succeeds, and the lease is held again.
   10 s  The block ends. It must still raise FencedError.

In this module, a "fence" is such a FencedError. The code runs on the application's threads.
"""

import _thread
import asyncio
import contextlib
import sys
from collections.abc import AsyncIterator, Iterator
from functools import partial
from types import FrameType
from typing import TYPE_CHECKING

from ._errors import ClosedError, FencedError
from ._exit import work_may_be_running
from ._grant import RELEASED
from ._hard_deadline import HardDeadline

if TYPE_CHECKING:
    from ._lease import Lease


class Run:
    """One run of a block or a work function. Use either checked() or cancelling() around it."""

    def __init__(self, lease: "Lease") -> None:
        self._lease = lease
        self._grant = lease._grant  # the state of the lease
        self._runtime = lease._core.runtime
        self._nesting = lease._core.nesting  # detects a block that waits for its own key
        # last_expiry is the fence of the latest missed deadline, or None.
        self._expiry_before_run = self._grant.last_expiry
        # It is set at a fence or a shutdown. A lease that resumes gets a new signal, so this one
        # still shows what has happened during the run.
        self._stop_signal = self._grant.stop
        self._thread = _thread.get_ident()
        self._task = asyncio.current_task() if asyncio._get_running_loop() else None
        self._cancellations_before_run = self._cancellations()

    def interruption(self) -> FencedError | None:
        """Returns the fence that interrupted the run, even if the lease has since resumed."""
        if self._runtime.forked:  # this is a child process, and the lease belongs to its parent
            return None
        fence = self._stop_signal.fence or self._grant.fence()
        if fence and fence.fence_reason != RELEASED:  # work may release its own lease
            return fence
        return self._missed_deadline()

    def _missed_deadline(self) -> FencedError | None:
        """Returns the fence of a deadline that was missed during this run, if any."""
        is_from_before_run = self._grant.last_expiry is self._expiry_before_run
        return None if is_from_before_run else self._grant.last_expiry

    @contextlib.contextmanager
    def checked(self, frame: FrameType) -> Iterator[None]:
        """Raises FencedError before or after the block if the lease was fenced.

        frame is the stack frame that runs the block, by which _nesting recognizes calls from it.
        """
        self._raise_if_interrupted()
        self._lease.check()  # unlike the line above, this also raises for a released lease
        with self._nesting.scope(self._grant, frame), self._hard_deadline():
            self._lease._claim.block_thread = self._thread
            try:
                yield
            except BaseException as error:
                self._end(error)
                raise
            self._end(None)
        self._raise_if_interrupted()

    def _end(self, error: BaseException | None) -> None:
        """Lets no further step begin, and gives one that may be running a margin to end."""
        self._lease._run_has_ended = True
        if not sys.is_finalizing() and self._may_have_left_step(error):
            self._grant.keep_for(self._lease._claim.options.timing.margin)
        self._lease._claim.block_thread = 0

    def _may_have_left_step(self, error: BaseException | None) -> bool:
        if self._cancellations() > self._cancellations_before_run:  # even if it was caught
            return work_may_be_running(self._thread)
        return self._lease._steps.may_be_running(self._lease, error, self._thread)

    def _cancellations(self) -> int:
        return self._task.cancelling() if self._task else 0

    def _hard_deadline(self) -> contextlib.AbstractContextManager[None]:
        """Calls the user's on_hard_deadline if the block keeps running too long after a fence."""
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
        canceller = asyncio.timeout(None)
        block_has_ended = False

        def cancel_if_interrupted() -> None:
            if block_has_ended or canceller.expired():
                return
            # The signal is also set if the block releases its own lease. That cancels nothing.
            if self.interruption() or self._stop_signal.shutdown_only:
                canceller.reschedule(loop.time())

        try:
            async with canceller:
                with (
                    self._stop_signal.notifying(
                        lambda: loop.call_soon_threadsafe(cancel_if_interrupted)
                    ),
                    self.checked(frame),
                ):
                    yield
        except TimeoutError:
            if not canceller.expired():
                raise  # the block raised its own TimeoutError
            raise self.interruption() or ClosedError("the holder is shutting down") from None
        finally:
            block_has_ended = True

import contextlib
import math
import queue

from ._clock import MAX_SLEEP, now
from ._core import Core
from ._errors import ClosedError
from ._grant import RELEASED, Grant


class Lease:
    """A granted key, renewed in the background until it is released or lost. Safe for concurrent use.

    A lease that misses its deadline is held again, at the same epoch, if a later renewal succeeds.
    """

    def __init__(self, core: Core, grant: Grant) -> None:
        self._core, self._grant = core, grant

    def __repr__(self) -> str:
        return f"Lease(key={self.key!r}, epoch={self.epoch}, held={self.held})"

    @property
    def key(self) -> str:
        return self._grant.record.key

    @property
    def epoch(self) -> int:
        """The fencing token, below 2**63. Send it with each write."""
        return self._grant.record.epoch

    @property
    def forgotten_at_epoch(self) -> int:
        """State written at this epoch or a lower one counts as erased."""
        return self._grant.record.forgotten_at_epoch

    @property
    def held(self) -> bool:
        """Whether this process is the owner now. It reads the clock, so it is correct after a pause."""
        return self._grant.fence() is None

    @property
    def remaining(self) -> float:
        """Seconds for which the lease stays held without another renewal."""
        return max(0, self._grant.deadline - now()) if self.held else 0

    def check(self) -> None:
        """Raises FencedError unless the lease is held. Call it before each exclusive action."""
        if fence := self._grant.fence():
            raise fence

    def wait(self, timeout: float = math.inf) -> bool:
        """Blocks until the work must stop, because of a fence or a shutdown. Returns False on timeout."""
        end, stop = now() + timeout, self._grant.stop
        woken: queue.SimpleQueue[None] = queue.SimpleQueue()
        while self.held and not stop.done and not self._core.stopping:
            if now() >= end:
                return False
            with stop.notifying(lambda: woken.put(None)), contextlib.suppress(queue.Empty):
                woken.get(timeout=max(0, min(MAX_SLEEP, self.remaining, end - now())))
        return True

    def release(self) -> None:
        """Fences the lease immediately and releases the key. Call it after the work has stopped.

        After a LeaseError, call it again or let the lease expire. It sends nothing before at_least
        has passed, in a forked child, or after the client is closed.
        """
        self._grant.end(RELEASED, "it was released")
        with contextlib.suppress(ClosedError):
            self._core.runtime.finish(self._release)

    async def release_async(self) -> None:
        """See release."""
        self._grant.end(RELEASED, "it was released")
        with contextlib.suppress(ClosedError):
            await self._core.runtime.finish_async(self._release)

    async def _release(self) -> None:
        await self._core.renewer.release([self._grant], self._core.timeout)

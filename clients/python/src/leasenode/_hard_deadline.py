"""Implements Holder's on_hard_deadline, the last chance to stop work by force.

With a TTL of 10 s and a margin of 2 s, counted from the last successful renewal:

     8 s  the deadline: the lease is fenced, and the work is told to stop
     9 s  the hard deadline: if the work is still running, the callback is called
    10 s  the cluster may give the key to another owner

If the key may already have another owner, the hard deadline comes immediately.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator

from ._clock import MAX_SLEEP, now
from ._grant import Grant
from ._host import spawn
from ._runtime import Runtime
from ._timing import Timing

# How often to check a lease whose work has been told to stop. The stop signal is set only once, so
# nothing wakes the watcher if the lease is lost after that.
FENCED_SLEEP = 0.05


class HardDeadline:
    """Watches one lease, whose local state is grant, while work runs under it.

    If the work is still running at the hard deadline, it calls overdue once, on a new OS thread.
    """

    def __init__(self, grant: Grant, timing: Timing, overdue: Callable[[], object]) -> None:
        self._grant = grant
        self._timing = timing
        self._overdue = overdue
        self._running = True

    @contextlib.contextmanager
    def watching(self, runtime: Runtime) -> Iterator[None]:
        """Watches from the client's event loop for as long as the with block, the work, runs."""
        job = runtime.submit(self._watch)
        try:
            yield
        finally:
            self._running = False
            runtime.cancel(job)

    async def _watch(self) -> None:
        while not self._release_completed():
            hard_deadline = self._grant.deadline + self._timing.margin / 2
            left = hard_deadline - now()
            if left <= 0 or self._may_have_other_owner():
                spawn(self._notify)
                return
            await self._wait_for_change(min(left, MAX_SLEEP))

    def _may_have_other_owner(self) -> bool:
        """Reports whether the cluster has ended the lease, or was rolled back to older data."""
        return self._grant.ended_by_cluster or bool(self._grant.pin.rollback)

    async def _wait_for_change(self, timeout: float) -> None:
        """Waits until the lease should be checked again, for at most timeout seconds."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                if self._grant.stop.done:
                    await asyncio.sleep(FENCED_SLEEP)
                else:
                    await self._grant.stop.wait_async()

    def _release_completed(self) -> bool:
        """Reports whether the work has released its own lease, after which it may keep running."""
        grant = self._grant
        return grant.released and (grant.nothing_to_release or grant.ended_by_cluster)

    def _notify(self) -> None:
        if self._running:
            self._overdue()

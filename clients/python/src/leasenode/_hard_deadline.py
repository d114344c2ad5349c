"""Implements Holder's on_hard_deadline, the last chance to stop work by force.

Work is told to stop at its lease's deadline, one margin before the cluster may expire the lease.
The hard deadline is half a margin later. It comes immediately if the key may already have another
owner: the cluster has ended the lease (grant.vacated), or has lost data (grant.pin.rollback).
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator

from ._clock import MAX_SLEEP, now
from ._grant import Grant
from ._host import spawn
from ._runtime import Runtime
from ._timing import Timing

# A lease signals its work only once. To notice a loss after that, check it this often.
FENCED_SLEEP = 0.05


class HardDeadline:
    """Calls overdue on a new OS thread, at most once, if a block outlasts its lease."""

    def __init__(self, grant: Grant, timing: Timing, overdue: Callable[[], object]) -> None:
        self._grant = grant
        self._timing = timing
        self._overdue = overdue
        self._running = True

    @contextlib.contextmanager
    def watching(self, runtime: Runtime) -> Iterator[None]:
        job = runtime.submit(self._watch)
        try:
            yield
        finally:
            self._running = False
            runtime.cancel(job)

    async def _watch(self) -> None:
        grant = self._grant
        while not self._release_completed():
            left = grant.deadline + self._timing.margin / 2 - now()
            if left <= 0 or grant.vacated or grant.pin.rollback:
                spawn(self._notify)
                return

            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(left, MAX_SLEEP)):
                    if grant.stop.done:
                        await asyncio.sleep(FENCED_SLEEP)
                    else:
                        await grant.stop.wait_async()

    def _release_completed(self) -> bool:
        """Reports whether the work has released its own lease, after which it may keep running."""
        return self._grant.released and (self._grant.settled or self._grant.vacated)

    def _notify(self) -> None:
        if self._running:
            self._overdue()

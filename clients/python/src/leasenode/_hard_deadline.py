"""The last chance to stop work by force; see Holder."""

import asyncio
import contextlib
from collections.abc import Callable, Iterator

from ._clock import MAX_SLEEP, now
from ._grant import Grant, Timing
from ._host import spawn
from ._runtime import Runtime

FENCED_SLEEP = 0.05  # nothing signals the loss of a lease whose work was already told to stop


class HardDeadline:
    """Calls overdue on a new OS thread, at most once, if a block outlasts its lease."""

    def __init__(self, grant: Grant, timing: Timing, overdue: Callable[[], object]) -> None:
        self._grant, self._timing, self._overdue = grant, timing, overdue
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
        while not (grant.released and (grant.settled or grant.vacated)):
            left = grant.deadline + self._timing.margin / 2 - now()
            if left <= 0 or grant.vacated or grant.pin.rollback:
                return spawn(self._notify)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(left, MAX_SLEEP)):
                    await (
                        asyncio.sleep(FENCED_SLEEP) if grant.stop.done else grant.stop.wait_async()
                    )

    def _notify(self) -> None:
        if self._running:
            self._overdue()

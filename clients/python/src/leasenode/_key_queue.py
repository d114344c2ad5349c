"""The local queue of a key, which keeps connections from growing with the number of callers."""

import asyncio
import contextlib
import copy
import math
from collections.abc import AsyncIterator

from ._clock import MAX_SLEEP, now
from ._errors import HeldError, LeaseError


@contextlib.asynccontextmanager
async def locked(lock: asyncio.Lock, end: float) -> AsyncIterator[bool]:
    """Yields whether it got the lock before end."""
    acquired = False
    try:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None if end == math.inf else end - now()):
                acquired = await lock.acquire()
        yield acquired
    finally:
        if acquired:
            lock.release()


class KeyQueue:
    """Admits one wait, one plain acquire and one abandoned acquire at a time, each in order of arrival."""

    def __init__(self) -> None:
        self._abandoned: set[asyncio.Task[None]] = set()
        self._polling, self._trying, self._resolving = (
            asyncio.Lock(),
            asyncio.Lock(),
            asyncio.Lock(),
        )
        self._held: tuple[float, HeldError] | None = (
            None  # the latest rejection, and when its call began
        )

    @contextlib.asynccontextmanager
    async def polling(self, end: float) -> AsyncIterator[bool]:
        """Yields whether the caller's turn came before end."""
        async with locked(self._polling, end) as first:
            if first:
                await self._settle(min(MAX_SLEEP, (end - now()) / 2))
            yield first

    @contextlib.asynccontextmanager
    async def trying(self, end: float) -> AsyncIterator[None]:
        """Admits a plain acquire, unless one that began after the caller arrived found the key held."""
        arrived = now()
        async with locked(self._trying, end) as first:
            if self._held and self._held[0] > arrived:
                raise copy.copy(self._held[1])
            if not first:
                raise LeaseError("UNAVAILABLE", "earlier acquires of the key got no response")
            await self._settle((end - now()) / 2)
            began = now()
            try:
                yield
            except HeldError as error:
                self._held = began, copy.copy(error)
                raise

    @contextlib.asynccontextmanager
    async def resolving(self, end: float) -> AsyncIterator[bool]:
        """Like polling, for an abandoned acquire."""
        async with locked(self._resolving, end) as first:
            yield first

    def defer_to(self, cleanup: asyncio.Task[None]) -> None:
        """Delays callers, so that they do not find the key held by an abandoned acquire."""
        self._abandoned.add(cleanup)
        cleanup.add_done_callback(
            lambda task: self._abandoned.discard(task)
        )  # keeps the queue alive

    async def _settle(self, timeout: float) -> None:
        if self._abandoned:
            await asyncio.wait(self._abandoned, timeout=timeout)

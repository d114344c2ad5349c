"""Makes a client's callers take turns at a key, so that they do not each need a connection.

Each parameter named end is a deadline, as a reading of now().
"""

import asyncio
import contextlib
import copy
import math
from collections.abc import AsyncIterator

from ._clock import MAX_SLEEP, now
from ._errors import HeldError, LeaseError


@contextlib.asynccontextmanager
async def locked(lock: asyncio.Lock, end: float) -> AsyncIterator[bool]:
    """Yields whether it got the lock before the deadline."""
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
    """Makes the callers of one client take turns at a key, in order of arrival.

    There are three kinds of callers. Each kind has its own line, which is a lock, and its own
    context manager, inside which a caller has its turn:

    - polling(): an acquire that waits for a held key.
    - trying(): a "plain" acquire, which fails if the key is held.
    - resolving(): a "cleanup".

    A cleanup is a background task for an acquire that was abandoned, for example after a timeout.
    The cluster may have granted that acquire, so the key may be held by a lease that nobody uses.
    The cleanup repeats the acquire to find out, and releases any grant. A new acquire would find
    the key held until then, so it first waits for the cleanups, for at most half of its own time.
    """

    def __init__(self) -> None:
        self._polling = asyncio.Lock()
        self._trying = asyncio.Lock()
        self._resolving = asyncio.Lock()
        # The cleanups that may still have to release the key.
        self._cleanups: set[asyncio.Task[None]] = set()
        # The latest plain acquire that found the key held: when it began, and its error.
        self._last_held: tuple[float, HeldError] | None = None

    @contextlib.asynccontextmanager
    async def polling(self, end: float) -> AsyncIterator[bool]:
        """Yields whether the caller's turn came before the deadline."""
        async with locked(self._polling, end) as admitted:
            if admitted:
                await self._wait_for_cleanups(min(MAX_SLEEP, (end - now()) / 2))
            yield admitted

    @contextlib.asynccontextmanager
    async def trying(self, end: float) -> AsyncIterator[None]:
        """Waits for the turn of a plain acquire.

        Raises UNAVAILABLE if the deadline comes first.

        Raises HeldError if another caller has just found the key held, which saves a request:

        1. While A's request runs, B and C arrive.
        2. B gets its turn, and finds the key held.
        3. B's request began after C arrived, so its result is valid for C too. C sends nothing.
        """
        arrived = now()
        async with locked(self._trying, end) as admitted:
            # This is step 3, which applies even if the deadline has passed. Each caller gets a copy
            # of the error, because raising an error changes its traceback.
            if self._last_held:
                request_began, rejection = self._last_held
                if request_began > arrived:
                    raise copy.copy(rejection)
            if not admitted:
                raise LeaseError("UNAVAILABLE", "earlier acquires of the key got no response")

            await self._wait_for_cleanups((end - now()) / 2)
            began = now()
            try:
                yield
            except HeldError as error:
                self._last_held = began, copy.copy(error)
                raise

    @contextlib.asynccontextmanager
    async def resolving(self, end: float) -> AsyncIterator[bool]:
        """Yields whether a cleanup's turn came before the deadline."""
        async with locked(self._resolving, end) as admitted:
            yield admitted

    def defer_to(self, cleanup: asyncio.Task[None]) -> None:
        """Registers a cleanup, so that polling() and trying() wait for it."""
        self._cleanups.add(cleanup)
        # The transport refers to its queues weakly. The lambda refers to self, which keeps this
        # queue alive until the cleanup ends.
        cleanup.add_done_callback(lambda task: self._cleanups.discard(task))

    async def _wait_for_cleanups(self, timeout: float) -> None:
        if self._cleanups:
            await asyncio.wait(self._cleanups, timeout=timeout)

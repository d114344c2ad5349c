"""Makes a client's callers take turns at a key, so that they do not each need a connection.

Deadlines are readings of now().
"""

import asyncio
import contextlib
import copy
import math
from collections.abc import AsyncIterator

from ._clock import MAX_SLEEP, now
from ._errors import HeldError, LeaseError


@contextlib.asynccontextmanager
async def locked(lock: asyncio.Lock, deadline: float) -> AsyncIterator[bool]:
    """Yields whether it got the lock before the deadline."""
    acquired = False
    try:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None if deadline == math.inf else deadline - now()):
                acquired = await lock.acquire()
        yield acquired
    finally:
        if acquired:
            lock.release()


class KeyQueue:
    """Makes the callers of one client take turns at a key, in order of arrival.

    Three kinds of callers each have their own line, which is a lock:

    - Acquires that wait for a held key.
    - "Plain" acquires, which fail if the key is held.
    - "Cleanups". An acquire that was abandoned, for example after a timeout, may have been granted.
      Its cleanup is a background task that repeats the acquire to find out, and releases any grant.
    """

    def __init__(self) -> None:
        self._waiting_line = asyncio.Lock()
        self._plain_line = asyncio.Lock()
        self._cleanup_line = asyncio.Lock()
        # The cleanups that may still have to release the key.
        self._cleanups: set[asyncio.Task[None]] = set()
        # The latest plain acquire that found the key held: when it began, and its error.
        self._last_held: tuple[float, HeldError] | None = None

    @contextlib.asynccontextmanager
    async def waiting_turn(self, deadline: float) -> AsyncIterator[bool]:
        """Yields whether the caller's turn came before the deadline."""
        async with locked(self._waiting_line, deadline) as admitted:
            if admitted:
                half_of_time_left = (deadline - now()) / 2
                await self._wait_for_cleanups(min(MAX_SLEEP, half_of_time_left))
            yield admitted

    @contextlib.asynccontextmanager
    async def plain_turn(self, deadline: float) -> AsyncIterator[None]:
        """Waits for the turn of a plain acquire.

        Raises HeldError if another caller has just found the key held. Otherwise, it raises
        UNAVAILABLE if the deadline comes first.
        """
        arrived = now()
        async with locked(self._plain_line, deadline) as admitted:
            self._raise_if_found_held_since(arrived)
            if not admitted:
                raise LeaseError("UNAVAILABLE", "earlier acquires of the key got no response")

            half_of_time_left = (deadline - now()) / 2
            await self._wait_for_cleanups(half_of_time_left)
            began = now()
            try:
                yield
            except HeldError as error:
                self._last_held = began, copy.copy(error)
                raise

    def _raise_if_found_held_since(self, arrived: float) -> None:
        """Reuses the HeldError of another caller, which saves a request.

        1. While A's request runs, B and C arrive.
        2. B gets its turn, and finds the key held.
        3. B's request began after C arrived, so its result is valid for C too. C sends nothing.
        """
        if self._last_held:
            request_began, rejection = self._last_held
            if request_began > arrived:
                raise copy.copy(rejection)  # a copy, because raising changes the traceback

    @contextlib.asynccontextmanager
    async def cleanup_turn(self, deadline: float) -> AsyncIterator[bool]:
        """Yields whether a cleanup's turn came before the deadline."""
        async with locked(self._cleanup_line, deadline) as admitted:
            yield admitted

    def add_cleanup(self, cleanup: asyncio.Task[None]) -> None:
        """Registers a cleanup, so that acquires wait for it."""
        self._cleanups.add(cleanup)
        # The transport refers to its queues weakly. The lambda refers to self, which keeps this
        # queue alive until the cleanup ends.
        cleanup.add_done_callback(lambda task: self._cleanups.discard(task))

    async def _wait_for_cleanups(self, timeout: float) -> None:
        """Until a cleanup ends, an acquire could find the key held by a lease that nobody uses."""
        if self._cleanups:
            await asyncio.wait(self._cleanups, timeout=timeout)

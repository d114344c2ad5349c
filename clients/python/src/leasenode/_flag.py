"""Lets the client's background thread wake a caller of any kind.

Callers share no lock, because a fork or an exception from a signal handler can leave one held.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator

from ._clock import MAX_SLEEP
from ._sleeper import new_sleeper


class Flag:
    """A one-time event. Any thread may set it, and threads, greenlets and tasks may wait for it."""

    def __init__(self) -> None:
        self.done = False
        self._listeners: set[Callable[[], object]] = set()

    def set(self) -> None:
        self.done = True
        for notify in self._listeners.copy():
            with contextlib.suppress(Exception):  # the listener's event loop or hub is closed
                notify()

    @contextlib.contextmanager
    def notifying(self, notify: Callable[[], object]) -> Iterator[None]:
        """Calls notify at least once if the flag is set before the end of the block."""
        self._listeners.add(notify)
        try:
            if self.done:
                notify()
            yield
        finally:
            self._listeners.discard(notify)

    def wait(self, timeout: float = MAX_SLEEP) -> bool:
        sleeper = new_sleeper()
        with self.notifying(sleeper.wake):
            sleeper.sleep(max(0, timeout))
        return self.done

    async def wait_async(self) -> None:
        loop = asyncio.get_running_loop()
        event = asyncio.Event()
        with self.notifying(lambda: loop.call_soon_threadsafe(event.set)):
            await event.wait()

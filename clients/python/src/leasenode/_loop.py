"""The client's event loop, which must keep running whatever the host program has patched.

gevent and eventlet replace, or patch, the standard library's blocking functions with ones that run
their own scheduler, the hub.
"""

import asyncio
import contextlib
import os
import selectors
from collections.abc import Callable
from typing import Any, TypeVar

from ._clock import timer_now
from ._host import is_patched, native, spawn

T = TypeVar("T")


class PollSelector(selectors.SelectSelector):
    """A selector that uses the unpatched select.poll.

    The selectors of gevent and eventlet run their hub, and may be limited to 1,024 descriptors.
    """

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        new_poller = native("select", "poll")
        pollin = native("select", "POLLIN")
        pollout = native("select", "POLLOUT")

        poller = new_poller()
        keys = self.get_map()
        for key in keys.values():
            wanted = 0
            if key.events & selectors.EVENT_READ:
                wanted |= pollin
            if key.events & selectors.EVENT_WRITE:
                wanted |= pollout
            poller.register(key.fd, wanted)

        timeout_ms = None if timeout is None else max(0, timeout) * 1000
        polled = poller.poll(timeout_ms)

        ready = []
        for fd, flags in polled:
            # Any other flag, such as an error or a hangup, wakes both the reader and the writer.
            events = 0
            if flags & ~pollout:
                events |= selectors.EVENT_READ
            if flags & ~pollin:
                events |= selectors.EVENT_WRITE
            ready.append((keys[fd], keys[fd].events & events))
        return ready


class Loop(asyncio.SelectorEventLoop):
    """An event loop that uses neither greenlets nor the standard executor.

    That executor rejects work once the main thread returns, and a hung call blocks exit.
    """

    def __init__(self) -> None:
        selector = PollSelector() if is_patched() and os.name == "posix" else None
        super().__init__(selector)
        self.set_debug(False)  # debug mode logs on the loop, and a log handler can block

    def time(self) -> float:
        """Returns real time, even in a test that has frozen it, because leases still expire."""
        return timer_now()

    def run_in_executor(
        self, executor: Any, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        """Calls func on a new OS thread."""
        future: asyncio.Future[T] = self.create_future()

        def settle(setter: Callable[[Any], None], value: object) -> None:
            def on_loop() -> None:
                if not future.done():
                    setter(value)

            with contextlib.suppress(RuntimeError):  # the loop is closed
                self.call_soon_threadsafe(on_loop)

        def run() -> None:
            try:
                result = func(*args)
                settle(future.set_result, result)
            except Exception as error:
                settle(future.set_exception, error)

        spawn(run)
        return future

    async def getaddrinfo(self, host: Any, port: Any, **options: Any) -> Any:
        lookup = native("socket", "getaddrinfo")
        return await self.run_in_executor(None, lambda: lookup(host, port, **options))

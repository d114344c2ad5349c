"""Runs "cleanups": background tasks that free keys, even if no caller waits for them."""

import asyncio
import weakref
from collections.abc import Callable, Coroutine
from typing import Any

from ._batches import release
from ._errors import LeaseError, is_transient
from ._grant import Grant
from ._transport import Transport

RELEASE_RETRY_DELAY = 0.25  # between calls, each of which retries until its timeout


class Cleanups:
    """The running cleanups of one holder, for which a shutdown or an exit waits.

    A release that times out in an outage is "overdue". A retry loop then takes over, for which an
    exit does not wait.
    """

    def __init__(
        self, transport: Transport, timeout: float, *, core: object, on_ended: Callable[[], None]
    ) -> None:
        self._transport = transport
        self._timeout = timeout
        # The Core owns this object. A reference cycle could delay its garbage collection, and so
        # the closing of a client that the application no longer uses.
        self._core = weakref.ref(core)
        self._on_ended = on_ended
        self._running: dict[asyncio.Task[None], list[Grant]] = {}  # with the leases they release
        self._overdue: set[Grant] = set()
        self._release_loop_task: asyncio.Task[None] | None = None
        self._retries_stopped = False

    def busy(self) -> bool:
        return bool(self._running)

    def releasing(self) -> list[Grant]:
        """Returns the leases that the running cleanups release."""
        return [grant for grants in self._running.values() for grant in grants]

    def retry_overdue_now(self) -> None:
        self.start_release(list(self._overdue), self._timeout)

    def stop_retries(self) -> None:
        """Leaves overdue releases to expire, now and in the future."""
        self._retries_stopped = True
        self._overdue.clear()
        if self._release_loop_task:
            self._release_loop_task.cancel()

    def start_release(self, grants: list[Grant], timeout: float) -> asyncio.Task[None]:
        """Starts to release leases that are already fenced."""
        return self.start(release(self._transport, grants, timeout), grants)

    def start(self, work: Coroutine[Any, Any, None], grants: list[Grant]) -> asyncio.Task[None]:
        """Runs work as a cleanup. grants are the leases that it releases."""
        task = asyncio.create_task(work)
        self._running[task] = grants
        task.add_done_callback(self._on_cleanup_ended)
        self.keep_core_alive(task)
        return task

    def keep_core_alive(self, task: asyncio.Task[None]) -> None:
        """Keeps the Core (the holder's state) from being garbage-collected while task runs.

        The runtime refers to the Core only weakly, but must find it at a close or an exit. Call
        this after adding the task's other callbacks, so that the Core outlives them too.
        """
        core = self._core()
        task.add_done_callback(lambda _: core)  # does nothing but hold a reference

    def _on_cleanup_ended(self, task: asyncio.Task[None]) -> None:
        grants = self._running.pop(task)
        self._on_ended()
        if task.cancelled():
            return
        error = task.exception()
        if error and grants:
            self._release_failed(grants, error)

    def _release_failed(self, grants: list[Grant], error: BaseException) -> None:
        """Passes the leases to _release_loop if a retry can help, or else lets them expire."""
        key = grants[0].record.key
        if self._retries_stopped or not is_transient(error):
            self._transport.runtime.warn(f"cannot release {key!r}, which will expire: {error}")
            return
        self._transport.runtime.warn(f"cannot release {key!r}; retrying in the background: {error}")
        self._overdue.update(grants)
        if not self._release_loop_task:
            self._release_loop_task = asyncio.create_task(self._release_loop())
            self.keep_core_alive(self._release_loop_task)

    async def _release_loop(self) -> None:
        """Retries the overdue releases until the cluster responds.

        The cluster's clock pauses in an outage, so the leases may not have expired there.
        """
        while self._overdue:
            await asyncio.sleep(RELEASE_RETRY_DELAY)
            grants = list(self._overdue)
            try:
                await release(self._transport, grants, self._timeout)
            except LeaseError as error:
                if is_transient(error):
                    continue
                self._release_failed(grants, error)
            self._overdue.difference_update(grants)
        self._release_loop_task = None

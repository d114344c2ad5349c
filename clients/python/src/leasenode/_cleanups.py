"""Runs "cleanups": background tasks that free keys, even if no caller waits for them.

For example, a caller leaves its lock, and is canceled while the release is in flight. The release
must go on, or the key would stay taken until the lease expires. A Grant is the state of one lease.
"""

import asyncio
import copy
import weakref
from collections.abc import Callable, Coroutine
from typing import Any

from ._batches import release
from ._budget import not_sent
from ._clock import now
from ._errors import LeaseError, is_transient
from ._grant import Grant
from ._retry import requested_delay
from ._slots import SLOTS_PER_LINE
from ._transport import Transport

RELEASE_RETRY_DELAY = 0.25  # between calls, each of which retries until its timeout
GATHER_TIME = 0.01  # how long a SharedRelease waits for further leases


class SharedRelease:
    """Releases the leases of many cleanups together, so that a burst needs few requests."""

    def __init__(self, transport: Transport, timeout: float, cause: LeaseError | None) -> None:
        self.gathering = True
        self._transport = transport
        self._end = now() + timeout
        self._grants: list[Grant] = []
        self._task = asyncio.create_task(self._send(cause))

    def add(self, grants: list[Grant]) -> Coroutine[Any, Any, None]:
        """Adds leases while it is gathering. The result ends as their own release would."""
        self._grants += grants
        return self._await_outcome(grants)

    async def _send(self, cause: LeaseError | None) -> LeaseError | None:
        await asyncio.sleep(GATHER_TIME)
        self.gathering = False
        grants, self._grants = self._grants, []
        try:
            await release(self._transport, grants, self._end - now(), cause)
        except LeaseError as error:
            return error
        return None

    async def _await_outcome(self, grants: list[Grant]) -> None:
        error = await asyncio.shield(self._task)
        if error:
            # It may concern another lease, so repeat what is left of these leases on their own.
            cause = copy.copy(error) if is_transient(error) else not_sent()
            await asyncio.sleep(max(0, min(requested_delay(error), self._end - now())))
            await release(self._transport, grants, self._end - now(), cause)


class Cleanups:
    """The cleanups of one holder. A release goes through up to two stages:

    1. It is a running cleanup, until it succeeds or fails. A shutdown or an exit waits for it.
    2. If it has timed out in an outage, its leases are "overdue". _release_loop keeps retrying
       them, but an exit does not wait for that.
    """

    def __init__(
        self, transport: Transport, timeout: float, *, core: object, on_ended: Callable[[], None]
    ) -> None:
        """core is the holder's state, which owns this object. on_ended runs after each cleanup."""
        self._transport = transport
        self._timeout = timeout
        # The reference is weak, because a cycle could delay the garbage collection of the core, and
        # so the closing of a client that the application no longer uses.
        self._core = weakref.ref(core)
        self._on_ended = on_ended
        # Each running cleanup, with the leases that it releases.
        self._running: dict[asyncio.Task[None], list[Grant]] = {}
        # The latest shared releases, by their timeout and by whether they are paid.
        self._shared: weakref.WeakValueDictionary[tuple[float, bool], SharedRelease] = (
            weakref.WeakValueDictionary()
        )
        self._overdue: set[Grant] = set()
        self._release_loop_task: asyncio.Task[None] | None = None
        self._retries_stopped = False

    def busy(self) -> bool:
        return bool(self._running)

    def releasing(self) -> list[Grant]:
        """Returns the leases that the running cleanups release."""
        return [grant for grants in self._running.values() for grant in grants]

    def retry_overdue_now(self) -> None:
        """Starts a cleanup for the overdue leases, so that a shutdown waits for one more try."""
        self.start_release(list(self._overdue), self._timeout, paid=True)

    def stop_retries(self) -> None:
        """Leaves overdue releases to expire, now and in the future."""
        self._retries_stopped = True
        self._overdue.clear()
        if self._release_loop_task:
            self._release_loop_task.cancel()

    def start_release(
        self, grants: list[Grant], timeout: float, *, paid: bool = False
    ) -> asyncio.Task[None]:
        """Starts to release leases that are already fenced. If paid, that waits for a token."""
        cause = not_sent() if paid else None
        is_burst = len(self._running) >= SLOTS_PER_LINE
        if not is_burst:
            return self.start(release(self._transport, grants, timeout, cause), grants)
        shared = self._shared.get((timeout, paid))
        if not shared or not shared.gathering:
            shared = self._shared[timeout, paid] = SharedRelease(self._transport, timeout, cause)
        return self.start(shared.add(grants), grants)

    def start(self, work: Coroutine[Any, Any, None], grants: list[Grant]) -> asyncio.Task[None]:
        """Runs work as a cleanup. grants are the leases that it releases."""
        task = asyncio.create_task(work)
        self._running[task] = grants
        task.add_done_callback(self._on_cleanup_ended)
        self.keep_core_alive(task)
        return task

    def keep_core_alive(self, task: asyncio.Task[None]) -> None:
        """Keeps the holder's state from being garbage-collected while task runs.

        When the client is closed or the process exits, it waits for the cleanups of its holders. It
        refers to them only weakly, so it would miss a holder that the application has dropped.

        Call this after adding the task's other callbacks, so that the state outlives them too.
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
                await release(self._transport, grants, self._timeout, not_sent())
            except LeaseError as error:
                if is_transient(error):
                    continue
                self._release_failed(grants, error)
            self._overdue.difference_update(grants)
        self._release_loop_task = None

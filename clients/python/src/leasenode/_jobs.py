"""Hands coroutines from the application's threads to the client's loop, without a lock."""

import asyncio
import collections
from collections.abc import Awaitable, Callable
from typing import Any, Generic, TypeVar

from ._errors import ClosedError, LeaseError
from ._flag import Flag

T = TypeVar("T")


class Job(Flag, Generic[T]):
    """A coroutine that runs on the loop for another thread. The flag is set when it has ended."""

    def __init__(self, work: Callable[[], Awaitable[T]]) -> None:
        super().__init__()
        self.task: asyncio.Task[None] | None = None
        self.error: Exception | None = None
        self._work = work
        self._succeeded = False
        self._value: T  # set if it has succeeded

    async def run(self) -> None:
        try:
            self._value = await self._work()
            self._succeeded = True
        except Exception as error:
            self.error = error

    def result(self) -> T:
        if self._succeeded:
            return self._value
        raise self.error or ClosedError("the client is closed")


class Jobs:
    """The unfinished jobs. Any thread may call enqueue; the rest is for the loop's thread."""

    def __init__(self) -> None:
        self._inbox: collections.deque[Job[Any]] = collections.deque()
        self._running: set[Job[Any]] = set()

    def enqueue(self, job: Job[Any]) -> None:
        self._inbox.append(job)

    def start_queued(self) -> None:
        while self._inbox:
            self._start(self._inbox.popleft())

    def fail_queued(self, message: str) -> None:
        while self._inbox:
            job = self._inbox.popleft()
            job.error = LeaseError("UNAVAILABLE", message)
            job.set()

    def abandon_all(self) -> None:
        """Wakes all callers after the loop has ended."""
        for job in *self._running, *self._inbox:
            job.set()

    def _start(self, job: Job[Any]) -> None:
        def ended(_: object) -> None:
            self._running.discard(job)
            job.set()

        self._running.add(job)
        job.task = asyncio.create_task(job.run())
        job.task.add_done_callback(ended)

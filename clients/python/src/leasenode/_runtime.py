"""The threads of a client in one process. Log handlers and token functions never run on its event loop."""

import _thread
import asyncio
import atexit
import collections
import contextlib
import logging
import sys
import traceback
import weakref
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Generic, Protocol, TypeVar

from ._clock import MAX_SLEEP
from ._errors import ClosedError, LeaseError
from ._host import Flag, Loop, green, native, process, spawn

T = TypeVar("T")

MAX_WARNINGS = 100
MAX_WARNING_LENGTH = 2000
LOG_FLUSH_TIMEOUT = 1.0
RELEASE_TIMEOUT = 3.0  # how long a release may delay the end of a block, a client or the program


async def cancel_all(tasks: Iterable[asyncio.Task[Any]]) -> None:
    tasks = list(tasks)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


class Dependent(Protocol):
    """A holder, as the runtime sees it."""

    def busy(self) -> bool: ...
    async def drain(self, *, release: bool) -> None: ...


class Log:
    """Delivers warnings on a thread, or on a greenlet if the locks of log handlers are patched."""

    def __init__(self) -> None:
        self.flushed = Flag()
        self._messages: collections.deque[str | None] = collections.deque()
        self._more = Flag()
        self._started = False

    def start(self) -> None:
        if not self._started:
            self._started = True
            _thread.start_new_thread(self._deliver, (process(),))

    def put(self, message: str | None) -> None:
        """Queues a warning, or drops it if the handlers are too far behind. None ends the log."""
        if message is None or len(self._messages) < MAX_WARNINGS:
            self._messages.append(message and message[:MAX_WARNING_LENGTH])
            self._more.set()

    def _deliver(self, owner: tuple[int, int]) -> None:
        while process() == owner and not self.flushed.done:  # greenlets survive fork
            self._more = Flag()
            if not self._messages:
                self._more.wait(60)
            elif message := self._messages.popleft():
                logging.getLogger("leasenode").warning("%s", message)
            else:
                self.flushed.set()


class Job(Flag, Generic[T]):
    """A coroutine that runs on the loop for another thread. The flag is set when it has ended."""

    def __init__(self, work: Callable[[], Awaitable[T]]) -> None:
        super().__init__()
        self.task: asyncio.Task[None] | None = None
        self.error: Exception | None = None
        self._work = work
        self._values: list[T] = []

    async def run(self) -> None:
        try:
            self._values.append(await self._work())
        except Exception as error:
            self.error = error

    def result(self) -> T:
        if self._values:
            return self._values[0]
        raise self.error or ClosedError("the client is closed")


class Runtime:
    """Runs coroutines on a private event loop, on an OS thread that the first call starts."""

    def __init__(self) -> None:
        self.closed = False
        self.resources = contextlib.AsyncExitStack()
        self.dependents: weakref.WeakSet[Dependent] = weakref.WeakSet()  # used only on the loop
        self._process = process()
        self._log = Log()
        self._inbox: collections.deque[Job[Any]] = collections.deque()
        self._jobs: set[Job[Any]] = set()
        self._vacancy = {"loop": True}  # the thread that pops this runs the loop
        self._thread = 0
        self._loop: Loop | None = None
        self._stop = asyncio.Event()
        self._ended = Flag()

    @property
    def forked(self) -> bool:
        return process() != self._process

    def submit(self, work: Callable[[], Awaitable[T]]) -> Job[T]:
        """Starts work, in the order of submission. The job fails with ClosedError if the client is closed first."""
        job = Job(work)
        if not self._unusable():
            self._inbox.append(job)
            self._wake()
        if self._unusable():
            job.set()
        return job

    def cancel(self, job: Job[Any]) -> None:
        if not job.done:
            self.submit(lambda: cancel_all([job.task] if job.task else []))

    def call(self, work: Callable[[], Awaitable[T]]) -> T:
        """Waits for work, which continues if the caller is interrupted."""
        job = self.submit(work)
        self._wait(job)
        return job.result()

    async def call_async(self, work: Callable[[], Awaitable[T]]) -> T:
        """Waits for work, which continues if the caller is cancelled."""
        job = self.submit(work)
        await job.wait_async()
        return job.result()

    def warn(self, message: str) -> None:
        self._log.put(message)

    def close(self) -> None:
        if self._begin_close() and self._wait(self._ended):
            self._log.flushed.wait(LOG_FLUSH_TIMEOUT)

    async def close_async(self) -> None:
        if self._begin_close():
            await self._ended.wait_async()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._log.flushed.wait_async(), LOG_FLUSH_TIMEOUT)

    def close_when_idle(self) -> None:
        """Closes a client that the application has dropped, once it has no leases."""

        async def close() -> None:
            while any(dependent.busy() for dependent in self.dependents):
                await asyncio.sleep(MAX_SLEEP)
            self._begin_close()

        if not self._vacancy:
            self.submit(close)

    async def drain(self, *, release: bool) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(RELEASE_TIMEOUT):
                await asyncio.gather(
                    *(dependent.drain(release=release) for dependent in self.dependents)
                )

    def _unusable(self) -> bool:
        return self.closed or self.forked or sys.is_finalizing()  # threads no longer run then

    def _begin_close(self) -> bool:
        """Reports whether there is a loop to wait for."""
        self.closed = True
        if self._vacancy or self.forked or sys.is_finalizing():
            return False
        self._wake()
        return True

    def _wait(self, flag: Flag) -> bool:
        # The garbage collector leaves the `with` blocks of abandoned generators, on any thread.
        while not (flag.done or self.forked or native("_thread", "get_ident")() == self._thread):
            flag.wait()
        return flag.done

    def _wake(self) -> None:
        if self._vacancy:
            self._log.start()
            spawn(self._run)
        elif self._loop:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._start_jobs)

    def _start_jobs(self) -> None:
        if self.closed:
            return self._stop.set()
        while self._inbox:
            self._start(self._inbox.popleft())

    def _start(self, job: Job[Any]) -> None:
        def ended(_: object) -> None:
            self._jobs.discard(job)
            job.set()

        self._jobs.add(job)
        job.task = asyncio.create_task(job.run())
        job.task.add_done_callback(ended)

    def _run(self) -> None:
        if not self._vacancy.pop("loop", False):
            return
        self._thread = native("_thread", "get_ident")()
        _running.add(self)
        try:
            with contextlib.closing(self._open_loop()) as self._loop:
                self._loop.set_exception_handler(
                    lambda _, c: self.warn(f"{c['message']}: {c.get('exception')!r}")
                )
                self._loop.run_until_complete(self._serve())
        except BaseException as error:
            self.warn(f"the client is closed because its thread failed: {error!r}")
        self.closed, self._thread = True, 0
        _running.discard(self)
        for flag in *self._jobs, *self._inbox, self._ended:
            flag.set()
        self._log.put(None)

    def _open_loop(self) -> Loop:
        """Fails calls, but not the client, while the process is out of file descriptors."""
        while True:
            try:
                return Loop()
            except OSError as error:
                if self.closed:
                    raise
                while self._inbox:
                    job = self._inbox.popleft()
                    job.error = LeaseError("UNAVAILABLE", f"cannot start the client: {error}")
                    job.set()
                native("time", "sleep")(MAX_SLEEP)

    async def _serve(self) -> None:
        async with self.resources:
            self._start_jobs()
            await self._stop.wait()
            while self._inbox:  # they include releases
                self._start(self._inbox.popleft())
            await asyncio.sleep(0)
            await self.drain(release=False)
            while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
                await cancel_all(tasks)


_running: set[Runtime] = set()


@atexit.register  # at import, so that it runs after the application's handlers
def _drain_at_exit() -> None:
    # Another thread or a greenlet may still be working under a lease. The threading module does not know all threads.
    frames = sys._current_frames()
    del frames[native("_thread", "get_ident")()]
    roots = ([*traceback.walk_stack(frame)][-1][0] for frame in frames.values())
    others = any(
        root.f_globals.get("__name__") not in (__name__, spawn.__module__) for root in roots
    )
    if multiprocessing := sys.modules.get(
        "multiprocessing"
    ):  # its exit handler, which joins them, may run later
        others |= bool(multiprocessing.active_children())
    for runtime in _running.copy():
        with contextlib.suppress(LeaseError):
            runtime.call(lambda: runtime.drain(release=not others and not green()))

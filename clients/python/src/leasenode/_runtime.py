"""The background threads of a client in one process.

One thread runs the client's loop, an asyncio event loop that sends all requests. Application code
could block that loop and delay renewals, so log handlers and token functions run on other threads.

The application's threads hand over work without a lock. They rely on operations that are atomic in
Python, such as deque.append and dict.pop.

Start at Runtime.submit. It puts a Job into the inbox and wakes the loop, which runs the job and
then sets its Flag, a one-time event that any thread can wait for. A lock is avoided because a fork,
or an exception from a signal handler, could leave it held. To "drain" a holder is to cancel its
acquires and wait for its releases.

gevent and eventlet patch the standard library so that threads become greenlets. green() detects
that, native() returns an unpatched function, and spawn() starts a real OS thread.
"""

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
from ._host import Flag, green, native, process, spawn
from ._loop import Loop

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
    """Passes warnings to the application's log handlers, on a thread of its own.

    Under gevent or eventlet that is a greenlet, because the handlers' locks are patched too.
    """

    def __init__(self) -> None:
        self.flushed = Flag()
        self._messages: collections.deque[str | None] = collections.deque()
        self._message_queued = Flag()
        self._started = False

    def start(self) -> None:
        if not self._started:
            self._started = True
            _thread.start_new_thread(self._deliver, (process(),))

    def put(self, message: str | None) -> None:
        """Queues a warning, or drops it if the handlers are too far behind. None ends the log."""
        if message is not None:
            if len(self._messages) >= MAX_WARNINGS:
                return
            message = message[:MAX_WARNING_LENGTH]
        self._messages.append(message)
        self._message_queued.set()

    def _deliver(self, starting_process: tuple[int, int]) -> None:
        # A greenlet survives fork, but must not repeat the parent's warnings in the child.
        while process() == starting_process and not self.flushed.done:
            self._message_queued = Flag()
            if not self._messages:
                self._message_queued.wait(60)
                continue
            message = self._messages.popleft()
            if message:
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
        self._values: list[T] = []  # empty until there is a result, which may be None

    async def run(self) -> None:
        try:
            value = await self._work()
            self._values.append(value)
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
        self.resources = contextlib.AsyncExitStack()  # closed when the loop ends
        self.dependents: weakref.WeakSet[Dependent] = weakref.WeakSet()  # used only on the loop
        self._process = process()
        self._log = Log()
        self._inbox: collections.deque[Job[Any]] = collections.deque()  # jobs yet to be started
        self._jobs: set[Job[Any]] = set()  # running jobs

        # Concurrent first calls each start a thread. Only the one that pops this ticket runs the
        # loop, so the loop has started if the dict is empty.
        self._start_ticket = {"loop": True}
        self._thread = 0  # the ID of the loop's thread
        self._loop: Loop | None = None
        self._stop = asyncio.Event()  # tells the loop to end
        self._ended = Flag()  # set when it has ended

    @property
    def forked(self) -> bool:
        """Whether the caller is in a forked child, where this runtime's threads do not exist."""
        return process() != self._process

    def submit(self, work: Callable[[], Awaitable[T]]) -> Job[T]:
        """Starts work on the loop, in the order of submission.

        The job fails with ClosedError if the client is closed first.
        """
        job = Job(work)
        if not self._unusable():
            self._inbox.append(job)
            self._wake()
        # Check again: if the loop has ended meanwhile, nobody else will end the job.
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
        has_loop = self._begin_close()
        if not has_loop:
            return
        ended = self._wait(self._ended)
        if ended:
            self._log.flushed.wait(LOG_FLUSH_TIMEOUT)

    async def close_async(self) -> None:
        has_loop = self._begin_close()
        if has_loop:
            await self._ended.wait_async()
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._log.flushed.wait_async(), LOG_FLUSH_TIMEOUT)

    def close_when_idle(self) -> None:
        """Closes a client that the application has dropped, once it has no leases."""

        async def close() -> None:
            while any(dependent.busy() for dependent in self.dependents):
                await asyncio.sleep(MAX_SLEEP)
            self._begin_close()

        if self._loop_started:
            self.submit(close)

    async def drain(self, *, release: bool) -> None:
        """Gives all holders a short time to complete their releases.

        With release=True, they also release the leases that the application still has.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(RELEASE_TIMEOUT):
                await asyncio.gather(
                    *(dependent.drain(release=release) for dependent in self.dependents)
                )

    @property
    def _loop_started(self) -> bool:
        return not self._start_ticket

    def _unusable(self) -> bool:
        # No other thread runs once the interpreter is finalizing.
        return self.closed or self.forked or sys.is_finalizing()

    def _begin_close(self) -> bool:
        """Tells the loop to end. Reports whether there is a loop to wait for."""
        self.closed = True
        if not self._loop_started or self.forked or sys.is_finalizing():
            return False
        self._wake()
        return True

    def _wait(self, flag: Flag) -> bool:
        """Waits until the loop sets flag. Returns False if that could never happen."""
        # Garbage collection can run on the loop's own thread. If it finalizes a generator that is
        # suspended inside `with holder.lock(...)`, the release gets here on that thread, which must
        # not wait for itself.
        while not (flag.done or self.forked or thread_id() == self._thread):
            flag.wait()
        return flag.done

    def _wake(self) -> None:
        """Makes the loop look at its inbox, and starts the threads if necessary."""
        if not self._loop_started:
            self._log.start()
            spawn(self._run)
        elif self._loop:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._start_jobs)

    def _start_jobs(self) -> None:
        if self.closed:
            self._stop.set()
            return
        while self._inbox:
            self._start_job(self._inbox.popleft())

    def _start_job(self, job: Job[Any]) -> None:
        def ended(_: object) -> None:
            self._jobs.discard(job)
            job.set()

        self._jobs.add(job)
        job.task = asyncio.create_task(job.run())
        job.task.add_done_callback(ended)

    def _run(self) -> None:
        """The main function of the loop's thread."""
        has_ticket = self._start_ticket.pop("loop", False)
        if not has_ticket:
            return
        self._thread = thread_id()
        _running.add(self)

        try:
            self._loop = self._open_loop()
            with contextlib.closing(self._loop):
                self._loop.set_exception_handler(self._warn_of_exception)
                self._loop.run_until_complete(self._serve())
        except BaseException as error:
            self.warn(f"the client is closed because its thread failed: {error!r}")

        self.closed = True
        self._thread = 0
        _running.discard(self)
        for flag in *self._jobs, *self._inbox, self._ended:
            flag.set()
        self._log.put(None)

    def _warn_of_exception(self, _loop: object, context: dict[str, Any]) -> None:
        self.warn(f"{context['message']}: {context.get('exception')!r}")

    def _open_loop(self) -> Loop:
        """Creates the loop. Without free file descriptors, it fails the jobs and tries again."""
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
        """Runs jobs until the client is closed. Then drains the holders, and cancels the rest."""
        async with self.resources:
            self._start_jobs()
            await self._stop.wait()

            # The last jobs may be releases, so let them begin before draining.
            while self._inbox:
                self._start_job(self._inbox.popleft())
            await asyncio.sleep(0)
            await self.drain(release=False)
            while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
                await cancel_all(tasks)


_running: set[Runtime] = set()


def thread_id() -> int:
    """Identifies the calling OS thread, even under gevent or eventlet."""
    ident: int = native("_thread", "get_ident")()
    return ident


def _has_other_threads() -> bool:
    """Reports whether any thread exists apart from the caller's and this package's."""
    # The threading module does not know all threads, so look at their stacks.
    frames = sys._current_frames()
    del frames[thread_id()]
    own_modules = (__name__, spawn.__module__)
    for frame in frames.values():
        outermost, _ = list(traceback.walk_stack(frame))[-1]
        if outermost.f_globals.get("__name__") not in own_modules:
            return True
    return False


def _has_children() -> bool:
    # The exit handler of multiprocessing joins its children, but it may run after ours.
    multiprocessing = sys.modules.get("multiprocessing")
    return bool(multiprocessing and multiprocessing.active_children())


@atexit.register  # at import, so that it runs after the application's handlers
def _drain_at_exit() -> None:
    """Releases the remaining leases, unless a thread, child or greenlet may still be using them."""
    has_threads = _has_other_threads()
    has_children = _has_children()
    release = not (has_threads or has_children or green())
    for runtime in _running.copy():
        with contextlib.suppress(LeaseError):
            runtime.call(lambda: runtime.drain(release=release))

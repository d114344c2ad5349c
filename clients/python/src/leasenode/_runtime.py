"""Runs the client's loop: an asyncio event loop, on its own thread, that sends all requests.

Start at Runtime.submit. It puts a Job into a queue and wakes the loop, which runs the job.

There is no lock, because a fork or an exception from a signal handler could leave it held. The
threads rely on operations that are atomic in Python, such as deque.append and dict.pop.
"""

import asyncio
import atexit
import contextlib
import sys
import weakref
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Protocol, TypeVar

from ._clock import MAX_SLEEP
from ._errors import LeaseError
from ._exit import work_may_be_running
from ._flag import Flag
from ._fork import process
from ._host import native, spawn, thread_id
from ._jobs import Job, Jobs
from ._log import Log
from ._loop import Loop

T = TypeVar("T")

LOG_FLUSH_TIMEOUT = 1.0
RELEASE_TIMEOUT = 3.0  # how long a release may delay the end of a block, a client or the program


async def cancel_all(tasks: Iterable[asyncio.Task[Any]]) -> None:
    tasks = list(tasks)
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


class Dependent(Protocol):
    """A holder, as the runtime sees it."""

    def busy(self) -> bool: ...  # while true, a client that the application has dropped stays open
    async def drain(self, *, release_all: bool) -> None: ...  # see Runtime.drain


class Ticket:
    """Lets exactly one of several threads proceed."""

    def __init__(self) -> None:
        self._available = {"ticket": True}  # a dict, because pop is atomic

    @property
    def taken(self) -> bool:
        return not self._available

    def take(self) -> bool:
        """Returns True to the first caller only."""
        return self._available.pop("ticket", False)


class Runtime:
    """Runs coroutines on a private event loop, on an OS thread that the first call starts."""

    def __init__(self) -> None:
        self.closed = False
        self.resources = contextlib.AsyncExitStack()  # closed when the loop ends
        self.dependents: weakref.WeakSet[Dependent] = weakref.WeakSet()  # used only on the loop
        self._process = process()
        self._log = Log()
        self._jobs = Jobs()

        # Concurrent first calls each start a thread. The one that takes this ticket runs the loop.
        self._start_ticket = Ticket()
        self._loop_thread_id = 0  # 0 unless the thread is running
        self._loop: Loop | None = None
        self._close_requested = asyncio.Event()
        self._ended = Flag()  # set when the loop has ended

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
            self._jobs.enqueue(job)
            self._wake()
        # If the loop has ended, even since the check above, it will never run the job. Mark the job
        # as done without a result, which makes job.result() raise ClosedError.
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
        self._log.warn(message)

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

    async def drain(self, *, release_all: bool) -> None:
        """Gives all holders a short time to complete their releases.

        With release_all=True, they also release the leases that the application still has.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(RELEASE_TIMEOUT):
                await asyncio.gather(
                    *(dependent.drain(release_all=release_all) for dependent in self.dependents)
                )

    @property
    def _loop_started(self) -> bool:
        return self._start_ticket.taken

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
        # The loop's own thread must not wait for itself. It can get here through garbage
        # collection: finalizing a generator that is suspended inside `with holder.lock(...)`
        # releases the lock, on whichever thread happens to collect it.
        while not (flag.done or self.forked or thread_id() == self._loop_thread_id):
            flag.wait()
        return flag.done

    def _wake(self) -> None:
        """Makes the loop look for new jobs, and starts the threads if necessary."""
        if not self._loop_started:
            self._log.start()
            spawn(self._run)
        elif self._loop:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._on_wake)

    def _on_wake(self) -> None:
        if self.closed:
            self._close_requested.set()
        else:
            self._jobs.start_queued()

    def _run(self) -> None:
        """The main function of the loop's thread."""
        has_ticket = self._start_ticket.take()
        if not has_ticket:
            return
        self._loop_thread_id = thread_id()
        _running.add(self)

        try:
            self._loop = self._open_loop()
            with contextlib.closing(self._loop):
                self._loop.set_exception_handler(self._warn_of_exception)
                self._loop.run_until_complete(self._serve())
        except BaseException as error:
            self.warn(f"the client is closed because its thread failed: {error!r}")

        self.closed = True
        self._loop_thread_id = 0
        _running.discard(self)
        self._jobs.abandon_all()
        self._ended.set()
        self._log.close()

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
                self._jobs.fail_queued(f"cannot start the client: {error}")
                # This is the original time.sleep, even if gevent has patched it.
                native("time", "sleep")(MAX_SLEEP)

    async def _serve(self) -> None:
        """Runs jobs until the client is closed. Then drains the holders, and cancels the rest."""
        async with self.resources:
            self._on_wake()
            await self._close_requested.wait()

            # The last jobs may be releases, so let them begin before draining.
            self._jobs.start_queued()
            await asyncio.sleep(0)
            await self.drain(release_all=False)
            while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
                await cancel_all(tasks)


_running: set[Runtime] = set()


@atexit.register  # at import, so that it runs after the application's handlers
def _drain_at_exit() -> None:
    """Releases the remaining leases, unless a thread, child or greenlet may still be using them."""
    release_all = not work_may_be_running()
    for runtime in _running.copy():
        with contextlib.suppress(LeaseError):
            runtime.call(lambda: runtime.drain(release_all=release_all))

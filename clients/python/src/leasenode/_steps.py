"""Decides whether a block that has ended may have left a step running.

A "step" is what the application does after a check of its lease. An interruption ends only the
block's wait for a thread, and not that thread:

    async with holder.lock("a") as lease:
        lease.check()
        await asyncio.to_thread(step)  # if this is cancelled, the step goes on

The key must then stay taken for one margin, as it does at a deadline. Threads are identified by
_thread.get_ident(), for which a greenlet of gevent or eventlet is a thread too.
"""

import _thread
import asyncio
import sys
import traceback
import weakref
from collections.abc import Iterator
from concurrent.futures import Future
from types import FrameType
from typing import TYPE_CHECKING, Any

from ._exit import work_may_be_running

if TYPE_CHECKING:
    from ._lease import Lease


class Steps:
    """Notes which threads check one Lease. It is safe for concurrent use."""

    def __init__(self) -> None:
        # For each of those threads, the job of a ThreadPoolExecutor in which it has last checked.
        self._jobs: dict[int, weakref.ref[Future[Any]] | None] = {}
        # The application was handling this as it got the lease, so it has interrupted no step.
        self._earlier_error = sys.exception()

    def note_check(self, block_thread: int) -> None:
        thread = _thread.get_ident()
        if thread != block_thread:
            job = _job_of(sys._getframe())
            self._jobs[thread] = weakref.ref(job) if job else None

    def may_be_running(self, lease: "Lease", error: BaseException | None, thread: int = 0) -> bool:
        """Judges work that has ended with error. It ran on the caller's thread, or began on that."""
        errors = list(self._chain(error))
        if any(map(_cuts_wait_short, errors)):
            return work_may_be_running(thread)
        own = {thread, _thread.get_ident()}
        if any(map(_may_come_from_a_sibling, errors)) and _is_any_job_running(own):
            return True
        # The work has ended by itself, so only the threads that have checked its lease count.
        others = self._jobs.copy().keys() - own
        if errors and others:
            return work_may_be_running(thread)
        innermost = sys._current_frames() if others else {}
        return any(self._uses(lease, t, innermost[t]) for t in others & innermost.keys())

    def _chain(self, error: BaseException | None) -> Iterator[BaseException]:
        """Yields error, and those that have led to it."""
        pending = [error]
        seen = {id(self._earlier_error)}  # a chain can be circular
        while pending:
            link = pending.pop()
            if link is not None and id(link) not in seen:
                seen.add(id(link))
                yield link
                pending += [link.__cause__, link.__context__]

    def _uses(self, lease: "Lease", thread: int, innermost: FrameType) -> bool:
        """Reports whether a thread is still in the job that checked, or a function with the lease.

        That is false for an idle worker, and for a thread that sleeps in lease.wait.
        """
        stack = [frame for frame, _ in traceback.walk_stack(innermost)]
        if any(frame.f_code is type(lease).wait.__code__ for frame in stack):
            return False
        reference = self._jobs[thread]
        job = reference() if reference else None
        return (job is not None and job.running()) or any(_was_given(f, lease) for f in stack)


def _job_of(frame: FrameType | None) -> Future[Any] | None:
    """Returns the future of the job that frame belongs to, if a ThreadPoolExecutor runs it."""
    while frame:
        if frame.f_code.co_qualname == "_WorkItem.run":
            future = getattr(frame.f_locals.get("self"), "future", None)
            return future if isinstance(future, Future) else None
        frame = frame.f_back
    return None


def _is_any_job_running(ignored_threads: set[int]) -> bool:
    frames = sys._current_frames()
    jobs = (_job_of(frames[thread]) for thread in frames.keys() - ignored_threads)
    return any(job and job.running() for job in jobs)


def _modules(error: BaseException) -> list[str]:
    """Returns the modules that error has passed through, ending with the one that has raised it."""
    frames = traceback.walk_tb(error.__traceback__)
    return [frame.f_globals.get("__name__", "") for frame, _ in frames]


def _may_come_from_a_sibling(error: BaseException) -> bool:
    """asyncio.gather and a loop over futures raise the first error, while the other jobs go on."""
    return asyncio._get_running_loop() is not None or Future.__module__ in _modules(error)


def _cuts_wait_short(error: BaseException) -> bool:
    # Cancellations, exits, and the kills and timeouts of greenlets do not derive from Exception.
    if not isinstance(error, Exception):
        return True
    # A TaskGroup has cancelled its other tasks before it raises a group.
    if isinstance(error, ExceptionGroup):
        return True
    modules = _modules(error)
    # A socket's timeout leaves nothing running. Unlike that of most waits, it has a message.
    from_wait = not error.args or modules[-1:] == [Future.__module__]
    if isinstance(error, TimeoutError) and from_wait:
        return True
    # A signal handler can raise any exception into a wait for a thread, a future or a queue.
    return "threading" in modules


def _was_given(frame: FrameType, lease: "Lease") -> bool:
    """Looks only at arguments and closures. A worker's loop keeps its other variables while idle."""
    code = frame.f_code
    arguments = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    variables = frame.f_locals
    return any(variables.get(name) is lease for name in arguments + code.co_freevars)

"""The decorator for scheduled jobs."""

import asyncio
import concurrent.futures
import contextvars
import functools
import inspect
import multiprocessing.process
import subprocess
import sys
import threading
from collections.abc import Callable, Coroutine
from typing import Any, ParamSpec, TypeVar, overload

from ._errors import HeldError, require
from ._lease import Lease
from ._lock import Lock

P = ParamSpec("P")
T = TypeVar("T")

_lease: contextvars.ContextVar[Lease] = contextvars.ContextVar(
    "the lease of a job decorated with Holder.scheduled"
)


def current_lease() -> Lease:
    """Returns the lease of the running Holder.scheduled job. Raises LookupError outside of one."""
    return _lease.get()


def require_finished(result: T, *, awaited: bool = False) -> T:
    """Returns the result of a work function, unless the work would continue after the release.

    The result of work that was awaited may be awaitable, as the rows of some ORMs are.
    """
    if inspect.iscoroutine(result):
        result.close()
    require(
        not is_unfinished(result) and (awaited or not inspect.isawaitable(result)),
        "work",
        f"finished when it returns, but its {type(result).__name__} is not: "
        "wait for that in the work, and use run_async for a coroutine",
    )
    return result


def is_unfinished(result: object) -> bool:
    """Reports whether result is a handle to work that has not ended."""
    greenlet = sys.modules.get("greenlet")  # of gevent and eventlet
    match result:
        case concurrent.futures.Future() | asyncio.Future():
            return not result.done()
        case threading.Thread():
            return result.ident is None or result.is_alive()
        case multiprocessing.process.BaseProcess():
            return result.exitcode is None
        case subprocess.Popen():
            return result.poll() is None
        case _ if greenlet and isinstance(result, greenlet.greenlet):
            return not result.dead
    return inspect.iscoroutine(result) or inspect.isgenerator(result) or inspect.isasyncgen(result)


class Scheduled:
    """The decorator that Holder.scheduled returns. It skips the job if its key is held."""

    def __init__(self, lock: Callable[..., Lock]) -> None:
        self._lock = lock  # takes the job's arguments, and returns the lock for that run

    @overload
    def __call__(  # type: ignore
        self, job: Callable[P, Coroutine[Any, Any, T]]
    ) -> Callable[P, Coroutine[Any, Any, T | None]]: ...
    @overload
    def __call__(self, job: Callable[P, T]) -> Callable[P, T | None]: ...

    def __call__(self, job: Callable[..., Any]) -> Callable[..., Any]:
        def run(*args: Any, **kwargs: Any) -> Any:
            context_token = None  # set once the job has the lease
            try:
                with self._lock(*args, **kwargs) as lease:
                    context_token = _lease.set(lease)
                    return require_finished(job(*args, **kwargs))
            except HeldError:
                if context_token:  # the error is from the job itself, not from its lock
                    raise
            finally:
                if context_token:
                    _lease.reset(context_token)

        async def run_async(*args: Any, **kwargs: Any) -> Any:
            context_token = None
            try:
                async with self._lock(*args, **kwargs) as lease:
                    context_token = _lease.set(lease)
                    return require_finished(await job(*args, **kwargs), awaited=True)
            except HeldError:
                if context_token:  # the error is from the job itself, not from its lock
                    raise
            finally:
                if context_token:
                    _lease.reset(context_token)

        wrapper = run_async if inspect.iscoroutinefunction(job) else run
        return functools.wraps(job)(wrapper)

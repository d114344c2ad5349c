"""Decides whether a block that has ended may have left a step running.

A "step" is what the application does after a check of its lease. An interruption ends only the
block's wait for a thread, and not that thread:

    async with holder.lock("a") as lease:
        lease.check()
        await asyncio.to_thread(step)  # if this is cancelled, the step goes on

The key must then stay taken for one margin, as it does at a deadline. Threads are identified by
_thread.get_ident(), for which a greenlet of gevent or eventlet is a thread too.
"""

import sys
import traceback
from collections.abc import Iterator
from types import FrameType
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._lease import Lease


def is_interruption(error: BaseException | None) -> bool:
    """Reports whether error, or one that has led to it, can have cut a wait short."""
    return any(map(_cuts_wait_short, _chain(error)))


def _chain(error: BaseException | None) -> Iterator[BaseException]:
    pending = [error]
    seen = set()  # a chain can be circular
    while pending:
        link = pending.pop()
        if link is not None and id(link) not in seen:
            seen.add(id(link))
            yield link
            pending += [link.__cause__, link.__context__]


def _cuts_wait_short(error: BaseException) -> bool:
    # Cancellations, exits, and the kills and timeouts of greenlets do not derive from Exception.
    if not isinstance(error, Exception):
        return True
    # A TaskGroup has cancelled its other tasks before it raises a group.
    if isinstance(error, TimeoutError | ExceptionGroup):
        return True
    # A signal handler can raise any exception into a wait for a thread, a future or a queue.
    frames = traceback.walk_tb(error.__traceback__)
    return any(frame.f_globals.get("__name__") == "threading" for frame, _ in frames)


def is_in_use(lease: "Lease", threads: set[int]) -> bool:
    """Reports whether one of the threads is still in a function that was given the lease.

    That is false for an idle worker of a pool, and for a thread that sleeps in lease.wait.
    """
    if not threads:
        return False
    innermost = sys._current_frames()
    for thread in threads & innermost.keys():
        stack = [frame for frame, _ in traceback.walk_stack(innermost[thread])]
        sleeps = any(frame.f_code is type(lease).wait.__code__ for frame in stack)
        if not sleeps and any(_was_given(frame, lease) for frame in stack):
            return True
    return False


def _was_given(frame: FrameType, lease: "Lease") -> bool:
    """Looks only at arguments and closures. A worker's loop keeps its other variables while idle."""
    code = frame.f_code
    arguments = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    variables = frame.f_locals
    return any(variables.get(name) is lease for name in arguments + code.co_freevars)

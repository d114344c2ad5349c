"""Detects two deadlocks. In the first, a block waits for its own key:

    with holder.lock("a"):
        with holder.lock("a"):  # would wait forever

In the second, a task blocks the event loop that another task needs in order to release the key:

    async def first():
        async with holder.lock("a"):
            await asyncio.sleep(1)

    async def second():  # runs during that sleep
        with holder.lock("a"):  # would block the loop, so first() would never wake up
"""

import asyncio
import contextlib
import sys
import traceback
import weakref
from collections.abc import Iterator
from dataclasses import dataclass
from types import FrameType

from ._errors import require
from ._grant import Grant


@dataclass(eq=False)
class Scope:
    """Where a block or a work function runs: its stack frame, and its asyncio loop and task."""

    grant: Grant
    frame: FrameType | None
    loop: object
    task: object

    def encloses_caller(self) -> bool:
        """Reports whether the code that calls this method runs inside the block."""
        same_loop = self.loop is asyncio._get_running_loop()
        caller_is_sibling_task = same_loop and self.task is not current_task()
        if caller_is_sibling_task:
            # Such a task is outside the block, even if the stack says otherwise: an eager task
            # (asyncio.eager_task_factory) starts on the stack of the task that creates it.
            return False
        return any(frame is self.frame for frame, _ in traceback.walk_stack(sys._getframe()))


def current_task() -> object:
    """Like asyncio.current_task, but returns None outside an event loop."""
    if not asyncio._get_running_loop():
        return None
    return asyncio.current_task()


class Nesting:
    """Detects a wait that would keep the key's current block or work from ever ending."""

    def __init__(self) -> None:
        # The newest scope of each key. A block does not delete its entry, which a newer block may
        # have replaced. Instead the references are weak, so an entry disappears with its scope.
        self._newest: weakref.WeakValueDictionary[str, Scope] = weakref.WeakValueDictionary()

    @contextlib.contextmanager
    def scope(self, grant: Grant, frame: FrameType) -> Iterator[None]:
        """Records that frame runs under grant."""
        scope = Scope(grant, frame, asyncio._get_running_loop(), current_task())
        self._newest[grant.record.key] = scope
        try:
            yield
        finally:
            # A traceback can keep the scope alive, so make sure that it matches no caller.
            scope.frame = scope.loop = scope.task = None

    def enclosing(self) -> set[Grant]:
        """Returns the grants of the blocks that cannot end before the caller returns."""
        grants = set()
        for reference in self._newest.valuerefs():  # a copy, because other threads add scopes
            scope = reference()
            if scope and scope.encloses_caller():
                grants.add(scope.grant)
        return grants

    def check(self, key: str, blocked_loop: object) -> None:
        """Raises INVALID if a wait for key could never end.

        blocked_loop is the event loop that the wait would block, if any.
        """
        outer = self._newest.get(key)
        if not outer or outer.grant.fence():
            return  # only a block whose lease is still held is sure to keep the key taken

        waits_for_own_key = outer.encloses_caller()
        require(
            not waits_for_own_key,
            "key",
            "different from that of the enclosing block: locks are not reentrant",
        )
        blocks_loop_of_outer = blocked_loop and blocked_loop is outer.loop
        require(not blocks_loop_of_outer, "lock", "entered with `async with` in a coroutine")

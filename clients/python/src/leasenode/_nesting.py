"""Detects deadlocks such as this one, by looking for the outer block on the call stack:

with holder.lock("a"):
    with holder.lock("a"):  # would wait forever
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
        if self.loop is asyncio._get_running_loop() and self.task is not current_task():
            # The caller is another task, whose wait does not stop the block. The stack could be
            # misleading here: an eager task (asyncio.eager_task_factory) starts on its creator's.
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
        # The newest scope of each key. An entry disappears when nothing refers to its scope.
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
        # Only a block whose lease is still held (has no fence) is sure to keep the key taken.
        if outer and not outer.grant.fence():
            require(
                not outer.encloses_caller(),
                "key",
                "different from that of the enclosing block: locks are not reentrant",
            )
            # A plain `with` in a coroutine would block the event loop that the key's current block
            # needs in order to finish.
            require(
                not blocked_loop or blocked_loop is not outer.loop,
                "lock",
                "entered with `async with` in a coroutine",
            )

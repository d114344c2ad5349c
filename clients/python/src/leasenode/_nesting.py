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
    grant: Grant
    frame: FrameType | None
    loop: object
    task: object

    def encloses_caller(self) -> bool:
        if self.loop is asyncio._get_running_loop() and self.task is not current_task():
            return False  # an eager task starts on the stack of its creator
        return any(frame is self.frame for frame, _ in traceback.walk_stack(sys._getframe()))


def current_task() -> object:
    return asyncio._get_running_loop() and asyncio.current_task()


class Nesting:
    """Detects a wait that would keep the key's current block or work from ever ending."""

    def __init__(self) -> None:
        self._newest: weakref.WeakValueDictionary[str, Scope] = weakref.WeakValueDictionary()

    @contextlib.contextmanager
    def scope(self, grant: Grant, frame: FrameType) -> Iterator[None]:
        """Records that frame runs under grant."""
        scope = self._newest[grant.record.key] = Scope(
            grant, frame, asyncio._get_running_loop(), current_task()
        )
        try:
            yield
        finally:
            scope.frame = scope.loop = scope.task = None  # a traceback can keep the entry alive

    def enclosing(self) -> set[Grant]:
        """Returns the grants of the blocks that cannot end before the caller returns."""
        return {
            scope.grant
            for ref in self._newest.valuerefs()
            if (scope := ref()) and scope.encloses_caller()
        }

    def check(self, key: str, blocked_loop: object) -> None:
        outer = self._newest.get(key)
        if outer and not outer.grant.fence():
            require(
                not outer.encloses_caller(),
                "key",
                "different from that of the enclosing block: locks are not reentrant",
            )
            require(
                not blocked_loop or blocked_loop is not outer.loop,
                "lock",
                "entered with `async with` in a coroutine",
            )

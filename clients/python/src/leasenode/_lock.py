import asyncio
import sys
from collections.abc import Callable
from dataclasses import dataclass
from types import FrameType
from typing import Any

from ._core import Claim, Core, Options
from ._host import PerProcess
from ._lease import Caller, Lease


@dataclass(eq=False)
class Block:
    """An open `with` or `async with` block."""

    manager: Any
    lease: Lease
    frame: FrameType
    task: object = None


class Lock:
    """Holds a key for each `with` or `async with` block. See Holder.lock.

    Threads, tasks and forked children may share and reuse it. It is not reentrant.
    """

    def __init__(self, options: Options, core: Callable[[], Core]) -> None:
        self._options, self._core = options, core
        self._blocks: PerProcess[list[Block]] = (
            PerProcess()
        )  # a fenced block can overlap the next one

    def __enter__(self) -> Lease:
        manager = self._caller().block(sys._getframe(1))
        return self._opened(Block(manager, manager.__enter__(), sys._getframe(1)))

    def __exit__(self, *error: Any) -> None:
        if block := self._closing(sys._getframe(1), None):
            block.manager.__exit__(*error)

    async def __aenter__(self) -> Lease:
        manager = self._caller().block_async(sys._getframe(1))
        return self._opened(
            Block(manager, await manager.__aenter__(), sys._getframe(1), asyncio.current_task())
        )

    async def __aexit__(self, *error: Any) -> None:
        if block := self._closing(sys._getframe(1), asyncio.current_task()):
            await block.manager.__aexit__(*error)

    def _caller(self) -> Caller:
        return Caller(self._core(), Claim(self._options, scoped=True))

    def _opened(self, block: Block) -> Lease:
        blocks = self._blocks.get(list)
        blocks += [block]  # not a call, after which a signal handler could run
        return block.lease

    def _closing(self, frame: FrameType, task: object) -> Block | None:
        """Removes the caller's block. If in doubt, it picks the oldest, so that the live lease is released last."""
        blocks = self._blocks.get(list)
        candidates = [block for block in blocks.copy() if bool(block.task) == bool(task)]
        if not candidates:  # the parent process entered it
            return None
        # The frame comes first: generators share threads and tasks, and move between them.
        own = [b for b in reversed(candidates) if b.frame is frame] or [
            b for b in candidates if b.task is task
        ]
        block = (own or candidates)[0]
        blocks.remove(block)
        return block

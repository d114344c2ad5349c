"""The context manager that Holder.lock returns.

Several threads or tasks can use one Lock, and Python does not tell __exit__ which __enter__ it
belongs to. So the Lock records each open block with its caller's stack frame, sys._getframe(1), and
looks the block up on exit in order to release the right lease.
"""

import asyncio
import sys
from collections.abc import Callable
from dataclasses import dataclass
from types import FrameType
from typing import Any

from ._claim import Claim, Options
from ._core import Core
from ._fork import PerProcess
from ._lease import Caller, Lease


@dataclass(eq=False)
class Block:
    """An open `with` or `async with` block."""

    manager: Any  # the context manager from Caller.block or block_async, which releases the lease
    lease: Lease
    frame: FrameType  # of the function that has the `with` statement
    task: object = None  # set only for `async with`


class Lock:
    """Holds a key for each `with` or `async with` block. See Holder.lock.

    Threads, tasks and forked children may share and reuse it. It is not reentrant.
    """

    def __init__(self, options: Options, core: Callable[[], Core]) -> None:
        self._options = options
        self._core = core
        # There can be several open blocks, because a block that has lost its lease may still be
        # running when another thread acquires the key.
        # A forked child starts with an empty list: get(list) creates one for each process.
        self._blocks: PerProcess[list[Block]] = PerProcess()

    def __enter__(self) -> Lease:
        manager = self._caller().block(sys._getframe(1))
        lease = manager.__enter__()
        return self._opened(Block(manager, lease, sys._getframe(1)))

    def __exit__(self, *error: Any) -> None:
        block = self._pop_block(sys._getframe(1), task=None)
        if block:
            block.manager.__exit__(*error)

    async def __aenter__(self) -> Lease:
        manager = self._caller().block_async(sys._getframe(1))
        lease = await manager.__aenter__()
        return self._opened(Block(manager, lease, sys._getframe(1), asyncio.current_task()))

    async def __aexit__(self, *error: Any) -> None:
        block = self._pop_block(sys._getframe(1), task=asyncio.current_task())
        if block:
            await block.manager.__aexit__(*error)

    def _caller(self) -> Caller:
        """Returns the object that acquires and releases the key for one block."""
        return Caller(self._core(), Claim(self._options, scoped=True))

    def _opened(self, block: Block) -> Lease:
        """Records a block that has acquired the key, and returns its lease."""
        blocks = self._blocks.get(list)
        # Do not use append(): Python can run a signal handler after a call, but not after +=. A
        # KeyboardInterrupt here would skip __exit__, and leave the block in the list forever.
        blocks += [block]
        return block.lease

    def _pop_block(self, frame: FrameType, task: object) -> Block | None:
        """Removes and returns the block that the caller is leaving."""
        blocks = self._blocks.get(list)
        is_async = bool(task)
        candidates = [block for block in blocks.copy() if bool(block.task) == is_async]
        if not candidates:
            return None  # the block was entered before a fork, and belongs to the parent
        block = find_block(candidates, frame, task)
        blocks.remove(block)
        return block


def find_block(blocks: list[Block], frame: FrameType, task: object) -> Block:
    """Returns the block that the frame or task has entered. blocks has the oldest first."""
    # Prefer the frame to the task. A generator keeps its frame, but can enter a block in one task
    # and leave it in another.
    for block in reversed(blocks):
        if block.frame is frame:
            return block
    for block in blocks:
        if block.task is task:
            return block
    # If in doubt, pick the oldest block. Only the newest can still hold the key, so a wrong guess
    # does not end a lease that is in use.
    return blocks[0]

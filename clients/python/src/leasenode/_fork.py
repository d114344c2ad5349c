"""State that a forked child must not share with its parent."""

import os
from collections.abc import Callable
from typing import Generic, TypeVar

T = TypeVar("T")

_forks = 0  # how many forks led to this process


def _count_fork() -> None:
    global _forks
    _forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_count_fork)


def process() -> tuple[int, int]:
    """Identifies this process by its PID and its number of forks.

    Neither is enough alone: a descendant can reuse the PID, and a fork in C code is not counted.
    """
    return os.getpid(), _forks


class PerProcess(Generic[T]):
    """A value that each process creates on first use."""

    def __init__(self) -> None:
        # Inherited values stay reachable: finalizing them would close the parent's connections.
        self._values: dict[tuple[int, int], T] = {}

    def get(self, create: Callable[[], T]) -> T:
        key = process()
        if key in self._values:
            return self._values[key]
        # If two threads get here at once, setdefault gives both the same value.
        return self._values.setdefault(key, create())

    def latest(self) -> T | None:
        """Returns the value of this process or of its nearest ancestor."""
        values = list(self._values.values())
        return values[-1] if values else None

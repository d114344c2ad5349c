"""What a caller wants from the holder, and how far that has got."""

import asyncio
import dataclasses
from collections.abc import Callable
from typing import Any

from ._errors import MAX_KEY_BYTES, require, require_text
from ._grant import Grant
from ._timing import MAX_TTL, Timing


@dataclasses.dataclass(frozen=True, kw_only=True)
class Options:
    """The validated arguments of one call of Holder.acquire, lock or run."""

    key: str
    wait: float
    at_least: float
    timing: Timing
    on_hard_deadline: Callable[[Any], object] | None  # takes the Lease

    def __post_init__(self) -> None:
        require_text(self.key, "key", MAX_KEY_BYTES)
        valid_wait = not isinstance(self.wait, bool) and self.wait >= 0  # True would mean 1 second
        require(valid_wait, "wait", "0 or more seconds, or math.inf")
        require(0 <= self.at_least <= MAX_TTL, "at_least", f"from 0 to {MAX_TTL:.0f} seconds")

    @property
    def duration(self) -> float:
        """The TTL of the acquire, which must cover at_least in case this process crashes."""
        return max(self.timing.ttl, self.at_least)


@dataclasses.dataclass(eq=False)
class Claim:
    """A caller's interest in a key, from before the acquire until the release.

    The grant is recorded here as soon as it arrives, so that it can be released even if the caller
    is interrupted before it sees the result.
    """

    options: Options
    scoped: bool  # the lease belongs to a block or function, which shutdown waits for
    grant: Grant | None = None
    delivered: bool = False  # the application has seen the grant
    block_thread: int = 0  # the thread of the block or work, until that has handled its own end
    task: asyncio.Task[Grant] | None = None  # the acquire, while it runs
    finalizer: object = None  # a weak reference that finishes the claim if its caller vanishes

    @property
    def acquiring(self) -> bool:
        return self.task is not None

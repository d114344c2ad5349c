import contextlib
import inspect
import math
from collections.abc import Awaitable, Callable, Mapping
from typing import Self, TypeVar

from ._client import Client
from ._core import MAX_TTL, Claim, Core
from ._errors import ClosedError, require
from ._grant import Timing
from ._lease import Lease
from ._lock import Caller, Lock, Term
from ._records import Record

T = TypeVar("T")


class Holder:
    """Owns keys and renews them in batches. Use one per process, from any thread or event loop.

    owner names the process. ttl, from 0.1 s to 24 h, is how long its keys stay taken if it dies.
    A lease is fenced margin seconds before it ends, by default a fifth of the ttl. Others can read
    attributes. Leaving `with` or `async with` calls shutdown.
    """

    def __init__(
        self, client: Client, *, owner: str, ttl: float = 10.0, margin: float | None = None,
        attributes: Mapping[str, str] | None = None,
    ) -> None:
        margin = ttl / 5 if margin is None else margin
        require(owner.strip() and len(owner.encode()) <= 256, "owner", "1 to 256 bytes and not blank")
        require(0.1 <= ttl <= MAX_TTL, "ttl", f"from 0.1 to {MAX_TTL:.0f} seconds")
        require(0 < margin < ttl, "margin", "positive and less than the ttl")
        attributes = dict(attributes or {})
        require(all(isinstance(s, str) for pair in attributes.items() for s in pair), "attributes", "strings")
        fields = {"owner": owner, "attributes": attributes}
        self._core = Core(client._transport, Timing(ttl=ttl, margin=margin), fields, client._timeout)

    def lock(self, key: str, *, wait: float = math.inf, at_least: float = 0) -> Lock:
        """Holds key during a `with` or `async with` block. See acquire for the arguments.

        If the lease was fenced during the block, leaving it raises FencedError. An async block is
        cancelled by a fence, or by shutdown, which raises ClosedError. A failed release is logged.
        """
        return Lock(Caller(self._core, Claim(key, wait, at_least, scoped=True)))

    def acquire(self, key: str, *, wait: float = 0, at_least: float = 0) -> Lease:
        """Acquires key, waiting in its queue for up to wait seconds, which may be math.inf.

        The key stays taken for at_least seconds after the grant, even after a release or a crash.
        Raises HeldError if the key is still held, or another LeaseError up to the client's timeout
        later. After OUTCOME_UNKNOWN or an interruption, the key may be taken until it expires.
        """
        caller = Caller(self._core, Claim(key, wait, at_least, scoped=False))
        try:
            return caller.acquire()
        except BaseException:
            caller.finish()
            raise

    async def acquire_async(self, key: str, *, wait: float = 0, at_least: float = 0) -> Lease:
        """See acquire."""
        caller = Caller(self._core, Claim(key, wait, at_least, scoped=False))
        try:
            return await caller.acquire_async()
        except BaseException:
            await caller.finish_async()
            raise

    def run(self, key: str, work: Callable[[Lease], T], *, reacquire: bool = False, at_least: float = 0) -> T:
        """Waits for key, calls work as in a lock block, and returns its result.

        With reacquire, work that was fenced is called again, whatever it returned or raised: at the
        same epoch if the lease survived, otherwise after waiting for the key. Raises ClosedError if
        the holder shuts down while it waits.
        """
        require(not inspect.iscoroutinefunction(work), "work", "a blocking function: use run_async")
        caller = Caller(self._core, Claim(key, math.inf, at_least, scoped=True))
        try:
            while True:
                lease = caller.acquire()
                term = Term(lease)
                try:
                    with term.checked():
                        return work(lease)
                except Exception:
                    if not (reacquire and term.fence()):
                        raise
        finally:
            caller.finish()

    async def run_async(
        self, key: str, work: Callable[[Lease], Awaitable[T]], *, reacquire: bool = False, at_least: float = 0,
    ) -> T:
        """See run. work is cancelled like an async lock block."""
        caller = Caller(self._core, Claim(key, math.inf, at_least, scoped=True))
        try:
            while True:
                lease = await caller.acquire_async()
                term = Term(lease)
                try:
                    async with term.cancelling():
                        return await work(lease)
                except Exception:
                    if not (reacquire and term.fence()):
                        raise
        finally:
            await caller.finish_async()

    def shutdown(self, timeout: float = 10.0) -> list[Record]:
        """Ends all waits, signals blocks and work to stop, waits for them, and releases all leases.

        Returns the grants that it could not release within timeout, including those whose work is
        still running. They are fenced, and expire. It does nothing once the client is closed.
        """
        with contextlib.suppress(ClosedError):
            return self._core.runtime.finish(lambda: self._core.shutdown(timeout))
        return []

    async def shutdown_async(self, timeout: float = 10.0) -> list[Record]:
        """See shutdown."""
        with contextlib.suppress(ClosedError):
            return await self._core.runtime.finish_async(lambda: self._core.shutdown(timeout))
        return []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.shutdown_async()

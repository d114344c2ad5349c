"""The public Holder. It validates arguments, and leaves acquiring and releasing to _core.

For example, `holder.run("acme", work)` takes these steps:

1. It creates a Claim, which records the call's options and, later, its lease.
2. A Caller acquires the lease for the claim, on the client's background thread.
3. work(lease) is called inside a Run, which raises if the lease is fenced meanwhile. The Run gets
   the current stack frame, to detect work that waits for "acme" again and so would block itself.
4. The Caller releases the lease.

Such a claim is "scoped": its lease ends with the work. `holder.acquire("acme")` makes an unscoped
claim. It returns after step 2, and leaves the release to the application.
"""

import contextlib
import functools
import inspect
import math
import os
import secrets
import socket
import sys
from collections.abc import Awaitable, Callable, Mapping
from typing import Literal, Self, TypeVar

from ._claim import Claim, Options
from ._client import Client
from ._core import Core
from ._errors import ClosedError, is_utf8, require, require_text
from ._fork import PerProcess
from ._lease import Caller, Lease
from ._lock import Lock
from ._records import Record
from ._run import Run
from ._scheduled import Scheduled, require_finished
from ._timing import Timing

T = TypeVar("T")


class Holder:
    """Owns keys and renews them. Use it from any thread, greenlet, event loop or forked child.

    Leaving `with` or `async with` calls shutdown.

    Args:
        client: The connection to the cluster. The default is Client().
        owner: The name of this process. The default is HOST:PID:RANDOM.
        ttl: How long the keys stay taken if the process dies, from 0.1 s to 24 h.
        margin: How long before its end a lease is fenced. The default is a fifth of the ttl.
        attributes: Metadata about the owner, which other clients can read.
        renewal: With "manual", work must call Lease.renew at least every third of the ttl, so work
            that hangs loses its key.
        on_hard_deadline: Called if a block or work is still running half a margin after its lease's
            deadline, or when the cluster has ended the lease. It is the last chance to stop the
            work by force, for example with os._exit. It runs on a new OS thread, at most once per
            block or run of the work, and not after the client is closed.
    """

    def __init__(
        self,
        client: Client | None = None,
        *,
        owner: str | None = None,
        ttl: float = 10.0,
        margin: float | None = None,
        attributes: Mapping[str, str] | None = None,
        renewal: Literal["automatic", "manual"] = "automatic",
        on_hard_deadline: Callable[[Lease], object] | None = None,
    ) -> None:
        require(client is None or isinstance(client, Client), "client", "a Client")
        if owner is not None:
            require_text(owner, "owner", 256)
            require(owner.strip(), "owner", "1 to 256 bytes and not blank")
        require(renewal in ("automatic", "manual"), "renewal", '"automatic" or "manual"')
        blocking = callable(on_hard_deadline) and not inspect.iscoroutinefunction(on_hard_deadline)
        require(
            on_hard_deadline is None or blocking, "on_hard_deadline", "a function that is not async"
        )

        self._manual = renewal == "manual"
        self._on_hard_deadline = on_hard_deadline
        self._attributes = dict(attributes or {})
        texts = [text for pair in self._attributes.items() for text in pair]
        require(all(map(is_utf8, texts)), "attributes", "strings of UTF-8")

        self._client = client or Client()
        self._owner = owner
        self._margin = margin
        self._default_timing = self._timing(ttl)
        self._cores: PerProcess[Core] = PerProcess()

    @property
    def owner(self) -> str:
        """The owner name. The default differs in a forked child."""
        return str(self._core.fields["owner"])

    def lock(
        self, key: str, *, wait: float | None = None, at_least: float = 0, ttl: float | None = None
    ) -> Lock:
        """Holds key during a `with` or `async with` block. See acquire for the arguments.

        By default it waits without limit, or not at all if at_least is set. If the lease was fenced
        during the block, leaving it raises FencedError. An async block is cancelled by a fence, or
        by shutdown, which raises ClosedError. A failed release is logged.

        A block that is interrupted, as by a cancellation, a timeout or an exit, may leave a step
        running in another thread. If the process has any, the key stays taken for the margin.
        """
        return Lock(self._options(key, wait=wait, at_least=at_least, ttl=ttl), lambda: self._core)

    def scheduled(
        self, key: str | Callable[..., str], *, at_least: float, ttl: float | None = None
    ) -> Scheduled:
        """Returns a decorator for a job that every host starts, but only one should run.

        The job, blocking or async, runs as in a lock block, and can call current_lease(). If the
        key is already held, the call skips the job and returns None.

        Suppose that cron starts a job hourly on hosts whose clocks are up to 30 s apart. With
        at_least=300, the first host keeps the key for five minutes even if the job takes a second.
        The other hosts therefore skip the job, and the key is free again before the next hour.

        Args:
            key: The key, or a function that computes it from the job's arguments.
            at_least: See acquire. With 0, runs never overlap, but a late host can repeat the job.
            ttl: Overrides the holder's ttl.
        """
        lock = functools.partial(self.lock, wait=0, at_least=at_least, ttl=ttl)
        # Reject invalid arguments now, at import, instead of when the job first runs.
        lock("key" if callable(key) else key)

        def lock_for_call(*args: object, **kwargs: object) -> Lock:
            if callable(key):
                return lock(key(*args, **kwargs))
            return lock(key)

        return Scheduled(lock_for_call)

    def acquire(
        self, key: str, *, wait: float = 0, at_least: float = 0, ttl: float | None = None
    ) -> Lease:
        """Acquires key, and returns its lease.

        The call takes at most wait seconds plus the client's timeout. If it is interrupted, or
        fails with OUTCOME_UNKNOWN, the key may have been granted anyway. The holder then releases
        the key in the background.

        Args:
            key: The key to acquire.
            wait: How many seconds to wait in the queue of a held key. It may be math.inf.
            at_least: How many seconds the key stays taken after the grant, even if the lease is
                released or the process crashes.
            ttl: Overrides the holder's ttl.

        Raises:
            HeldError: The key is still held after the wait.
            LeaseError: The request failed for another reason.
        """
        options = self._options(key, wait=wait, at_least=at_least, ttl=ttl)
        caller = Caller(self._core, Claim(options, scoped=False))
        try:
            return caller.acquire()
        except BaseException:
            caller.finish()
            raise

    async def acquire_async(
        self, key: str, *, wait: float = 0, at_least: float = 0, ttl: float | None = None
    ) -> Lease:
        """See acquire."""
        options = self._options(key, wait=wait, at_least=at_least, ttl=ttl)
        caller = Caller(self._core, Claim(options, scoped=False))
        try:
            return await caller.acquire_async()
        except BaseException:
            await caller.finish_async()
            raise

    def run(
        self,
        key: str,
        work: Callable[[Lease], T],
        *,
        reacquire: bool = False,
        wait: float | None = None,
        at_least: float = 0,
        ttl: float | None = None,
    ) -> T:
        """Calls work as in a lock block, and returns its result.

        With reacquire, work that was fenced is called again, whatever it returned or raised: at the
        same epoch if the lease survived, otherwise after waiting for the key. If it may have left a step
        running in another thread, the next call comes no sooner than one margin later. Raises
        ClosedError if the holder shuts down while it waits.
        """
        require(
            not (reacquire and at_least),
            "at_least",
            "0 with reacquire, which would repeat the job on every host",
        )
        options = self._options(key, wait=wait, at_least=at_least, ttl=ttl)
        caller = Caller(self._core, Claim(options, scoped=True))
        try:
            while True:
                lease = caller.acquire()
                run = Run(lease)
                try:
                    with run.checked(sys._getframe()):
                        return require_finished(work(lease))
                except Exception:
                    if reacquire and run.interruption():
                        continue  # the lease was fenced: regain it, and call work again
                    raise
        finally:
            caller.finish()

    async def run_async(
        self,
        key: str,
        work: Callable[[Lease], Awaitable[T]],
        *,
        reacquire: bool = False,
        wait: float | None = None,
        at_least: float = 0,
        ttl: float | None = None,
    ) -> T:
        """See run. work is cancelled like an async lock block."""
        require(
            not (reacquire and at_least),
            "at_least",
            "0 with reacquire, which would repeat the job on every host",
        )
        options = self._options(key, wait=wait, at_least=at_least, ttl=ttl)
        caller = Caller(self._core, Claim(options, scoped=True))
        try:
            while True:
                lease = await caller.acquire_async()
                run = Run(lease)
                try:
                    async with run.cancelling(sys._getframe()):
                        return require_finished(await work(lease), awaited=True)
                except Exception:
                    if reacquire and run.interruption():
                        continue  # the lease was fenced: regain it, and call work again
                    raise
        finally:
            await caller.finish_async()

    def shutdown(self, timeout: float = 10.0) -> list[Record]:
        """Ends all waits, signals blocks and work to stop, waits for them, and releases all leases.

        A lease from acquire that is in no block is fenced immediately, but its key stays taken for
        the margin, in which its work must stop. To free the key sooner, release the lease first.

        Returns the grants that it could not release within timeout, including those whose work is
        still running. They are fenced, and expire. It does nothing once the client is closed.

        If shutdown is called inside a lock block, it does not wait for that block. The block's
        lease is fenced and included in the result. It is released later, when the block ends.
        """
        with contextlib.suppress(ClosedError):
            core = self._core
            enclosing = core.nesting.enclosing()
            return core.runtime.call(lambda: core.shutdown(timeout, enclosing))
        return []

    async def shutdown_async(self, timeout: float = 10.0) -> list[Record]:
        """See shutdown. An async block that calls it is cancelled like any other."""
        with contextlib.suppress(ClosedError):
            return await self._core.runtime.call_async(lambda: self._core.shutdown(timeout, set()))
        return []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.shutdown_async()

    @property
    def _core(self) -> Core:
        return self._cores.get(self._new_core)

    def _new_core(self) -> Core:
        owner = self._owner or f"{socket.gethostname()[:200]}:{os.getpid()}:{secrets.token_hex(4)}"
        return Core(
            self._client._transport,
            {"owner": owner, "attributes": self._attributes},
            self._client._timeout,
        )

    def _timing(self, ttl: float) -> Timing:
        return Timing(
            ttl=ttl,
            margin=ttl / 5 if self._margin is None else self._margin,
            manual=self._manual,
        )

    def _options(
        self, key: str, *, wait: float | None, at_least: float, ttl: float | None
    ) -> Options:
        if wait is None:
            wait = 0 if at_least else math.inf
        timing = self._default_timing if ttl is None else self._timing(ttl)
        return Options(
            key=key,
            wait=wait,
            at_least=at_least,
            timing=timing,
            on_hard_deadline=self._on_hard_deadline,
        )

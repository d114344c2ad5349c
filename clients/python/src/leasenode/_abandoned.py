"""Frees the key of an "abandoned" acquire: one that may be granted although its caller has left.

An acquire is idempotent. Repeating it with the same request ID returns the same grant, which can
then be released.
"""

import asyncio
import contextlib
from collections.abc import Iterator

from ._call import call_until
from ._claim import Options
from ._cleanups import RELEASE_RETRY_DELAY, Cleanups
from ._clock import now
from ._errors import LeaseError, is_conclusive, is_transient
from ._grant import RELEASED, Grant
from ._request import Request, Response
from ._transport import Transport
from ._wait import poll_request

# The limit on abandoned acquires that are retried throughout an outage. The earliest are kept,
# because those sent after the cluster became unreachable cannot have been granted.
MAX_UNRESOLVED = 1000
SHORTEST_POLL = 0.001


class AbandonedAcquires:
    """Repeats each abandoned acquire, and releases its grant, in up to two stages.

    1. A "cleanup" tries for a limited time. A shutdown and the key's next callers wait for it.
    2. If the cluster is still unavailable, a retry loop continues, for which nobody waits.
    """

    def __init__(self, transport: Transport, cleanups: Cleanups, timeout: float) -> None:
        self._transport = transport
        self._cleanups = cleanups
        self._timeout = timeout
        self._retry_loops: dict[str, asyncio.Task[None]] = {}  # at most one per key
        self._retries_stopped = False

    def stop_retries(self) -> None:
        self._retries_stopped = True
        for task in self._retry_loops.values():
            task.cancel()

    @contextlib.contextmanager
    def watching(self, request: Request, options: Options, began: float) -> Iterator[None]:
        """Starts a cleanup if the block ends without learning whether request was granted."""
        try:
            yield
        except (LeaseError, asyncio.CancelledError) as error:
            rejected = isinstance(error, LeaseError) and is_conclusive(error)
            if request.maybe_applied and not rejected:
                queue = self._transport.queue(options.key)
                cleanup = self._cleanups.start(
                    self._repeat_and_release(request, options, began), grants=[]
                )
                queue.defer_to(cleanup)
            raise

    async def _repeat_and_release(self, request: Request, options: Options, began: float) -> None:
        """Repeats an abandoned acquire, and releases its grant."""
        key = options.key
        timeout = max(self._timeout, options.duration)  # at least as long as a grant would last
        if options.wait:
            # A waiting acquire is sent as "polls", which the leader keeps in the key's queue. The
            # cancelled one may still be there, if a proxy or a forked child keeps its connection
            # open. Only a newer poll removes it, so repeat the acquire as a poll.
            retry = poll_request(request, SHORTEST_POLL, began)
        else:
            retry = Request("acquire", request.body)

        # The cleanups of one key take turns.
        async with self._transport.queue(key).resolving(now() + timeout) as admitted:
            if not admitted:
                return
            try:
                response = await call_until(self._transport, retry, now() + timeout)
            except LeaseError as error:
                if is_transient(error):
                    self._start_retry_loop(retry, options)
                raise
            await self._release(response, options)

    def _start_retry_loop(self, retry: Request, options: Options) -> None:
        loops = self._retry_loops
        already_retrying = options.key in loops
        if not already_retrying and len(loops) < MAX_UNRESOLVED and not self._retries_stopped:
            loops[options.key] = asyncio.create_task(self._retry_loop(retry, options))
            self._cleanups.keep_core_alive(loops[options.key])

    async def _retry_loop(self, retry: Request, options: Options) -> None:
        """Repeats an abandoned acquire until the cluster responds, and releases its grant."""
        while True:
            await asyncio.sleep(RELEASE_RETRY_DELAY)
            try:
                response = await call_until(
                    self._transport, Request("acquire", retry.body), now() + self._timeout
                )
                self._release(response, options)
            except LeaseError as error:
                if is_transient(error):
                    continue
            del self._retry_loops[options.key]
            return

    def _release(self, response: Response, options: Options) -> asyncio.Task[None]:
        grant = Grant(self._transport.runtime, response, options.timing, at_least=0)
        grant.end(RELEASED, "it was released")
        return self._cleanups.start_release([grant], self._timeout)

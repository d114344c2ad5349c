"""Frees the key of an "abandoned" acquire: one that may be granted although its caller has left.

For example, a caller is cancelled while its acquire is in flight. If the cluster grants the key,
nobody uses or releases the lease, and the key stays taken until the lease expires.

A release needs the epoch, which only the lost response had. But an acquire is idempotent: repeating
it with the same request ID returns the same grant, which can then be released.
"""

import asyncio
import contextlib
from collections.abc import Iterator

from ._budget import not_sent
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


def repetition_of(request: Request, options: Options, began: float) -> Request:
    """Returns the request that repeats an abandoned acquire.

    It has the same request ID, but is a new Request. The old one has maybe_applied set, which would
    turn a permanent error, such as a missing permission, into OUTCOME_UNKNOWN.
    """
    if not options.wait:
        return Request("acquire", request.body)
    # An acquire that waits is a series of short requests, "polls", which the leader keeps in the
    # key's wait queue. The cancelled poll may still be queued there, if a proxy or a forked child
    # keeps its connection open. Only a newer poll replaces it, so send one.
    return poll_request(request, SHORTEST_POLL, began)


class AbandonedAcquires:
    """Repeats each abandoned acquire, and releases its grant, in up to two stages.

    1. _repeat_and_release tries for a limited time, in a background task called a "cleanup". A
       shutdown waits for that task, and so do this process's next acquires of the key.
    2. If the cluster is still unavailable, _retry_loop continues. Nobody waits for that.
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
        """Wraps the sending of an acquire, and starts a cleanup if its outcome remains unknown."""
        try:
            yield
        except (LeaseError, asyncio.CancelledError) as error:
            # A conclusive error, such as "the key is held", proves that there is no grant to free.
            rejected = isinstance(error, LeaseError) and is_conclusive(error)
            if request.maybe_applied and not rejected:
                queue = self._transport.queue(options.key)  # this process's callers for the key
                # No grant is known yet. Once one is, _release starts a cleanup that lists it.
                cleanup = self._cleanups.start(
                    self._repeat_and_release(request, options, began), grants=[]
                )
                queue.add_cleanup(cleanup)  # makes those callers wait for the cleanup
            raise

    async def _repeat_and_release(self, request: Request, options: Options, began: float) -> None:
        """Repeats an abandoned acquire, and releases its grant."""
        key = options.key
        timeout = max(self._timeout, options.duration)  # at least as long as a grant would last
        retry = repetition_of(request, options, began)
        retry.cause = not_sent()

        # The cleanups of one key take turns. admitted is false if this one's turn comes too late.
        # It then gives up, and its grant, if there is one, keeps the key until the lease expires.
        async with self._transport.queue(key).cleanup_turn(now() + timeout) as admitted:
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
            # The loop needs the holder's state, even if the application drops the holder.
            self._cleanups.keep_core_alive(loops[options.key])

    async def _retry_loop(self, retry: Request, options: Options) -> None:
        """Repeats an abandoned acquire until the cluster responds, and releases its grant."""
        while True:
            await asyncio.sleep(RELEASE_RETRY_DELAY)
            try:
                # Use a new Request each time, for the reason given in repetition_of.
                request = Request("acquire", retry.body, cause=not_sent())
                response = await call_until(self._transport, request, now() + self._timeout)
                self._release(response, options)
            except LeaseError as error:
                if is_transient(error):
                    continue
            del self._retry_loops[options.key]
            return

    def _release(self, response: Response, options: Options) -> asyncio.Task[None]:
        """Starts to release the grant in response. The task runs even if it is not awaited."""
        # Nobody uses this Grant. It exists because start_release takes Grants that have ended.
        grant = Grant(self._transport.runtime, response, options.timing, at_least=0)
        grant.end(RELEASED, "it was released")
        return self._cleanups.start_release([grant], self._timeout)

"""Requests a key from the cluster, after this client's earlier callers for that key."""

import math
import secrets

from ._abandoned import AbandonedAcquires
from ._call import call_until
from ._claim import Options
from ._clock import now
from ._errors import LeaseError
from ._records import JSON
from ._request import Request, Response
from ._transport import Transport
from ._wait import Wait


class Acquirer:
    """Sends a holder's acquires. fields has its owner and attributes."""

    def __init__(
        self, transport: Transport, fields: JSON, abandoned: AbandonedAcquires, timeout: float
    ) -> None:
        self._transport = transport
        self._fields = fields
        self._abandoned = abandoned
        self._timeout = timeout

    async def request(self, options: Options, began: float, cause: LeaseError | None) -> Response:
        """Acquires the key, with one request ID for all attempts. See Request for cause.

        This client's callers for a key take turns in `queue`. If the outcome stays unknown,
        `_abandoned.watching` starts to free the grant that the acquire may have left.
        """
        body = {
            "key": options.key,
            "ttl_ms": math.ceil(options.duration * 1000),
            "request_id": secrets.token_hex(16),
        }
        request = Request("acquire", self._fields | body, cause=cause)
        queue = self._transport.queue(options.key)

        end = began + options.wait
        if now() < end:  # the caller wants to wait for a held key
            async with queue.waiting_turn(end) as admitted:
                if admitted:
                    with self._abandoned.watching(request, options, began):
                        return await self._poll(request, options, began)

        # The caller does not wait, or its time ran out behind other callers of this client.
        end = now() + self._timeout
        async with queue.plain_turn(end):
            with self._abandoned.watching(request, options, began):
                return await call_until(self._transport, request, end)

    async def _poll(self, request: Request, options: Options, began: float) -> Response:
        """Waits in the cluster's queue. When the time is up, asks once more without waiting."""
        # The wait is a series of acquires, called polls. A lease counts from when the granted poll
        # was sent, so long polls would use up its TTL.
        longest_poll = min(options.timing.ttl / 4, options.timing.interval)
        wait = Wait(self._transport, request, longest_poll)
        response = await wait.run(began=began, end=began + options.wait)
        if response:
            return response
        request.cause = None  # the caller's time is up, so it must not queue for a token
        return await call_until(self._transport, request, now() + self._timeout)

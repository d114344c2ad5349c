"""What renewing a lease and renewing a session have in common: when to send, and to retry."""

import asyncio
import math
import random
from collections.abc import Collection, Container, Coroutine
from typing import Any

from ._batches import MAX_BATCH
from ._budget import not_sent
from ._call import Call
from ._clock import now
from ._errors import UNSERVED, LeaseError
from ._grant import Grant
from ._renewable import Renewable
from ._request import Request, Response
from ._retry import Throttle
from ._runtime import cancel_all
from ._timing import Timing
from ._transport import Transport

WARNING_INTERVAL = 10.0

# The interval is multiplied by a random factor in this range, so that holders do not synchronize.
MIN_JITTER = 0.9
MAX_JITTER = 1.1


class Renewals:
    """Decides when the Renewer sends each renewal, and runs those requests.

    An "item" is what gets renewed: a single lease, or the session. Once per renewal interval there
    is a "round", in which all items are due. An item whose renewal is slow or has failed does not
    wait for the next round: its retry_at says when to send another renewal.
    """

    def __init__(
        self, transport: Transport, timing: Timing, grants: Container[Grant], wake: asyncio.Event
    ) -> None:
        self.next_round_at = math.inf
        self._transport = transport
        self._timing = timing
        self._grants = grants  # a live view of the leases that still need renewals
        self._wake = wake  # wakes the Renewer
        self._requests: set[asyncio.Task[None]] = set()
        self._warn_failed = Throttle(transport.runtime.warn, WARNING_INTERVAL)

    def schedule_round(self) -> None:
        self.next_round_at = now() + self._timing.interval * random.uniform(MIN_JITTER, MAX_JITTER)

    def due_at(self, item: Renewable) -> float:
        """Returns when to renew a lease or the session: in the next round, or sooner if needed."""
        if item.retry_at:
            return min(self.next_round_at, item.retry_at)
        # The window, which is the TTL minus the margin, runs from the send time of the last
        # successful renewal to the item's deadline.
        last_renewed = item.own_deadline - self._timing.window
        longest_interval = MAX_JITTER * self._timing.interval
        return min(self.next_round_at, last_renewed + longest_interval)

    def cause(self, items: Collection[Renewable], at: float) -> LeaseError | None:
        """Returns the Request.cause of a renewal that starts now: None if it is a scheduled one."""
        is_extra = at < self.next_round_at and any(item.retry_at for item in items)
        return not_sent() if is_extra else None

    def start(
        self, request: Coroutine[Any, Any, None], items: Collection[Renewable], at: float
    ) -> asyncio.Task[None]:
        """Starts a request that renews items, and plans another in case this one is slow.

        `at` is the current time.
        """
        # A small request is repeated after about half an interval. A larger one is expensive, so it
        # gets more time: a full batch gets a whole interval.
        intervals = max(0.5, len(items) / MAX_BATCH)
        repeat_after = MAX_JITTER * self._timing.interval * intervals
        for item in items:
            item.renewal_started(at, repeat_at=at + repeat_after)

        task = asyncio.create_task(request)
        self._requests.add(task)
        task.add_done_callback(self._requests.discard)
        return task

    async def call(self, request: Request) -> Response:
        """Sends a renewal request, and then wakes the Renewer to act on the outcome."""
        try:
            return await Call(self._transport, request, self._timing.window).run()
        finally:
            # The Renewer runs only at the caller's next await, so it sees the handled outcome.
            self._wake.set()

    def plan_retry(self, item: Renewable, affected: Grant, error: LeaseError, began: float) -> None:
        """Plans the retry of a failed renewal of item, which is a lease or the session.

        `affected` is that lease, or any lease of that session. The warning names its key. `began`
        is when the failed renewal started.
        """
        lease_ended = affected not in self._grants
        later_renewal_succeeded = not item.retry_at  # start() sets it, and a success clears it
        if lease_ended or later_renewal_succeeded:
            return
        # Renewals overlap, and only the newest plans a retry.
        if item.is_newest_renewal(began):
            delay = self._timing.retry_delay
            earliest = now() + max(delay, error.retry_after)
            # Round up to a multiple of the delay, so that leases that fail together retry together.
            item.retry_at = math.ceil(earliest / delay) * delay
            # UNSERVED has the errors of an outage. Any other is a refusal by the cluster.
            item.rejected = error.reason not in UNSERVED
        self._warn_failed(f"cannot renew {affected.record.key!r}: {error}")

    async def cancel(self) -> None:
        await cancel_all(self._requests)

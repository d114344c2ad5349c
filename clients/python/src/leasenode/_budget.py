"""The one budget for a client's recovery traffic; see docs/internals/client-retries.md.

First attempts, scheduled renewals and the polls of a confirmed waiter are free. Every other request
is "paid": it takes a token. The wait for that token is the only backoff.
"""

import asyncio
import enum
import math
import random
from collections import OrderedDict

from ._clock import now
from ._errors import UNSERVED, LeaseError

BURST = 16.0
RESERVE = 6.0  # only urgent requests can spend these tokens quickly
CAPACITY = BURST + RESERVE  # the size of the bucket, which gains a token per second
SPARE_TOKENS = 4.0
MAX_URGENT_RUN = 3  # after this many tokens in a row, a normal request gets one
PAUSE_GROWTH = 1.4

Ticket = asyncio.Future[None]  # done when it has a token; cancel it to leave the queue


class Priority(enum.Enum):
    URGENT = enum.auto()  # renewals
    NORMAL = enum.auto()
    SPARE = enum.auto()  # rejected acquires and background work, which need a nearly full bucket


class Bucket:
    """The budget's rules, without a clock. An outage costs a burst, and then a token per second."""

    def __init__(self) -> None:
        self._tokens = CAPACITY
        self._counted_at = self._taken_at = -math.inf
        self._jitter = 1.0

    def tokens(self, at: float) -> float:
        return max(self._tokens, min(CAPACITY, self._tokens + at - self._counted_at))

    def ready_at(self, priority: Priority) -> float:
        """Returns when a token can be taken: 5 ms after the last if full, and 1 s if empty."""
        usable = self._tokens if priority is Priority.URGENT else self._tokens - RESERVE
        shrink: float = PAUSE_GROWTH ** max(0, min(BURST, usable))
        pause = 0 if self._tokens > CAPACITY else self._jitter / shrink
        needed = CAPACITY - SPARE_TOKENS + 1 if priority is Priority.SPARE else 1
        refilled_at = self._counted_at + needed - self._tokens
        return max(self._taken_at + pause, refilled_at)

    def take(self, at: float, *, jitter: float) -> None:
        self._tokens = self.tokens(at) - 1
        self._counted_at = self._taken_at = at
        self._jitter = jitter

    def earn(self, at: float, *, paid: bool, backlog: bool) -> None:
        """Credits a served attempt. A paid one earns more than it cost, so a backlog drains."""
        tokens = self.tokens(at)
        tokens += 2 + max(0, CAPACITY - tokens) / 2 if paid else 0.1
        self._tokens = tokens if backlog else min(CAPACITY, tokens)
        self._counted_at = at


class Budget:
    """Hands out the tokens of a Bucket: by priority, and then in order of arrival."""

    def __init__(self) -> None:
        self._bucket = Bucket()
        self._queues = {priority: OrderedDict[Ticket, None]() for priority in Priority}
        self._urgent_run = 0  # the tokens that urgent requests got while a normal one waited
        self._timer: asyncio.TimerHandle | None = None

    def ticket(self, priority: Priority = Priority.NORMAL) -> Ticket:
        """Joins the queue for a token."""
        queue = self._queues[priority]
        ticket: Ticket = asyncio.get_running_loop().create_future()
        queue[ticket] = None
        ticket.add_done_callback(lambda _: queue.pop(ticket, None))
        self._hand_out()
        return ticket

    def take_spare(self, tokens: int) -> bool:
        """Takes tokens for background work, unless callers may need them.

        It can go one token deeper than rejected acquires, whose backlog would otherwise starve it.
        """
        is_low = self._bucket.tokens(now()) < CAPACITY - SPARE_TOKENS
        if is_low or self._queues[Priority.URGENT] or self._queues[Priority.NORMAL]:
            return False
        for _ in range(tokens):
            self._take()
        return True

    def earn_spare(self) -> None:
        """Credits background work. It needs no leader, so it earns nothing for queued requests."""
        if not any(self._queues.values()):
            self.earn(None, paid=True)

    def earn(self, error: LeaseError | None, *, paid: bool) -> None:
        """Credits an attempt that has ended with a result or that error, if it made progress."""
        if not error or shows_capacity(error):
            self._bucket.earn(now(), paid=paid, backlog=any(self._queues.values()))
            self._hand_out()

    def _take(self) -> None:
        self._bucket.take(now(), jitter=random.uniform(0.8, 1.3))

    def _hand_out(self) -> None:
        if self._timer:
            self._timer.cancel()
        while priority := next((p for p in Priority if self._queues[p]), None):
            delay = self._bucket.ready_at(priority) - now()
            if delay > 0:
                self._timer = asyncio.get_running_loop().call_later(delay, self._hand_out)
                return
            overtakes = priority is Priority.URGENT and self._queues[Priority.NORMAL]
            self._urgent_run = self._urgent_run + 1 if overtakes else 0
            if self._urgent_run > MAX_URGENT_RUN:
                self._urgent_run = 0
                priority = Priority.NORMAL
            ticket, _ = self._queues[priority].popitem(last=False)
            if not ticket.cancelled():
                self._take()
                ticket.set_result(None)


def shows_capacity(error: LeaseError) -> bool:
    """Reports whether error comes from a cluster that works, and is not overloaded."""
    if error.reason == "EXHAUSTED":  # a quota or a limit of one key is no overload
        return error.retry_after > 0 and ("quota" in error.metadata or "key" in error.metadata)
    return error.reason not in UNSERVED | {"RESTORING", "ROLLED_BACK"}


def not_sent() -> LeaseError:
    """Returns the error of a paid request that gets no token in time."""
    return LeaseError("UNAVAILABLE", "nothing was sent: too many requests are being retried")

"""Decides when a wait sends its next poll.

A "wait" is an acquire that waits for a held key. It sends a series of "polls": requests that the
leader keeps in the key's queue for a short time, and then answers with LEASE_HELD. Each is sent
before the previous one ends, so that the wait never loses its place:

    poll 1  |--------|
    poll 2        |--------|
    poll 3              |--------|

A poll is "overdue" if it has no response well after it should have ended.
"""

import math
from collections.abc import Collection
from dataclasses import dataclass

from ._clock import now
from ._errors import LeaseError
from ._retry import backoff
from ._transport import Transport

MIN_POLL = 0.01
MAX_POLL = 10.0
FIRST_POLL = 0.25  # the length of the first poll, and of the first after a failure
NEXT_POLL_SHARE = 0.75  # the next poll is sent after this share of a poll's length
BUDGET_INTERVAL = 0.25  # how soon a wait asks the PollBudget again after a denial


@dataclass
class Poll:
    url: str
    began: float
    length: float  # how long the leader keeps it in the queue
    overdue_at: float
    overdue: bool = False  # set when the wait notices that overdue_at has passed


class PollBudget:
    """Keeps a wait from piling up polls at a slow leader.

    If the leader is slow, a further poll only adds to its load. Such a poll is a "hedge", a
    duplicate of a request that has no response yet. It costs a token from a bucket that all calls
    share, and is denied if the bucket is empty. A poll is free in three cases:

    - No other poll of the wait is open.
    - The leader has shown that it keeps up, because the last poll returned LEASE_HELD on time.
    - All open polls are at "silent" endpoints, which have stopped responding while another works.

    For example, a new wait pays for its second poll, because the first is still open. The first
    then returns LEASE_HELD, so the token is refunded, and later polls are free.
    See "Waiters" in docs/internals/client-retries.md.
    """

    def __init__(self, transport: Transport) -> None:
        self._endpoints = transport.endpoints
        self._hedges = transport.hedges
        # When the newest poll that note() has seen began, and whether it got LEASE_HELD on time.
        self._last_noted_began = -math.inf
        self._confirmed_queued = False
        self._refundable = False  # the latest poll took a token

    def charge(self, open_polls: Collection[Poll]) -> bool:
        """Pays for another poll if it is a hedge. Reports whether it may be sent."""
        hedge = self._is_hedge(open_polls)
        if hedge:
            paid = self._hedges.spend(1)
            if not paid:
                return False
        self._refundable = hedge
        return True

    def _is_hedge(self, open_polls: Collection[Poll]) -> bool:
        if self._confirmed_queued:
            return False
        silent = set()  # the URLs of the silent endpoints
        for poll in open_polls:
            expected_end = poll.began + poll.length
            if poll.overdue and self._endpoints.is_silent_since(poll.url, expected_end):
                silent.add(poll.url)
        return any(poll.url not in silent for poll in open_polls)

    def note(self, poll: Poll, error: LeaseError) -> None:
        """Records that a poll has ended without a grant, or is overdue."""
        if poll.began < self._last_noted_began:
            return  # the outcome of a newer poll is already known
        self._last_noted_began = poll.began
        self._confirmed_queued = error.reason == "LEASE_HELD" and not poll.overdue
        if self._confirmed_queued and self._refundable:
            # The latest poll was no duplicate after all: the wait needs it to stay in the queue.
            self._refundable = False
            self._hedges.refund()


class PollSchedule:
    """The time of the next poll, and the limit on its length."""

    def __init__(self, start: float) -> None:
        self.next_at = start
        self.max_length = FIRST_POLL
        self._failures = 0
        self._denied = False  # a poll is due, but the budget has denied it

    def on_sent(self, length: float) -> None:
        self._denied = False
        self.next_at = now() + length * NEXT_POLL_SHARE
        self.max_length = MAX_POLL

    def on_denied(self) -> None:
        self._denied = True
        self.next_at = now() + BUDGET_INTERVAL

    def on_held(self, open_polls: int) -> None:
        """Handles LEASE_HELD. The next poll is sent sooner if it was denied, or none is open."""
        self._failures = 0
        if self._denied:
            self.next_at = now()
        elif open_polls == 0:
            self.next_at = min(self.next_at, now() + MIN_POLL)

    def on_failed(self, error: LeaseError) -> None:
        """Plans to join the queue again after a backoff."""
        self.next_at = now() + backoff(self._failures, error)
        self._failures += 1
        self.max_length = FIRST_POLL

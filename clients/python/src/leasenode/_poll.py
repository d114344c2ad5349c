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

    If the leader is slow, a poll that is sent while another is open only adds to its load. Such a
    poll is a "hedge". It costs a token from a bucket that all calls share, and is denied if the
    bucket is empty. For a new wait:

    1. Poll 1 is free, because no other poll is open.
    2. Poll 2 takes a token, because nothing shows yet that the leader has handled poll 1.
    3. Poll 1 returns LEASE_HELD on time, so the leader keeps up. The token is refunded.
    4. Further polls are free, until one fails or is overdue.

    See "Waiters" in docs/internals/client-retries.md.
    """

    def __init__(self, transport: Transport) -> None:
        self._endpoints = transport.endpoints
        self._hedges = transport.hedges
        self._leader_keeps_up = False  # the newest poll with an outcome got LEASE_HELD on time
        self._newest_outcome_began = -math.inf  # when that poll began
        self._latest_poll_paid = False

    def charge(self, open_polls: Collection[Poll]) -> bool:
        """Pays for another poll if it is a hedge. Reports whether it may be sent."""
        hedge = self._is_hedge(open_polls)
        if hedge:
            paid = self._hedges.spend(1)
            if not paid:
                return False
        self._latest_poll_paid = hedge
        return True

    def _is_hedge(self, open_polls: Collection[Poll]) -> bool:
        if self._leader_keeps_up:
            return False
        # A poll at a silent endpoint probably adds no load, so it does not count as open.
        silent_urls = {poll.url for poll in open_polls if self._is_at_silent_endpoint(poll)}
        return any(poll.url not in silent_urls for poll in open_polls)

    def _is_at_silent_endpoint(self, poll: Poll) -> bool:
        """Reports whether the poll's endpoint has stopped responding, while another one works."""
        expected_end = poll.began + poll.length
        return poll.overdue and self._endpoints.is_silent_since(poll.url, expected_end)

    def record_outcome(self, poll: Poll, error: LeaseError) -> None:
        """Records that a poll has ended without a grant, or is overdue."""
        if poll.began < self._newest_outcome_began:
            return  # the outcome of a newer poll is already known
        self._newest_outcome_began = poll.began
        self._leader_keeps_up = error.reason == "LEASE_HELD" and not poll.overdue
        if self._leader_keeps_up and self._latest_poll_paid:
            # The latest poll was no duplicate after all: the wait needs it to stay in the queue.
            self._latest_poll_paid = False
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

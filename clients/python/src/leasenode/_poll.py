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
from dataclasses import dataclass

from ._budget import Budget, Priority, Ticket
from ._clock import now
from ._errors import LeaseError
from ._retry import requested_delay
from ._slots import Slot, Slots

MIN_POLL = 0.01
MAX_POLL = 10.0
FIRST_POLL = 0.25  # the length of the first poll
NEXT_POLL_SHARE = 0.75  # the next poll is sent after this share of a poll's length


@dataclass
class Poll:
    url: str
    began: float
    length: float  # how long the leader keeps it in the queue
    overdue_at: float
    overdue: bool = False  # set when the wait notices that overdue_at has passed


class PollBudget:
    """Decides which polls of a wait take a token from the client's budget. For a new wait:

    1. Poll 1 is free, as a first attempt.
    2. Poll 2 takes a token, because nothing shows yet that the leader has handled poll 1.
    3. Poll 1 returns LEASE_HELD on time, which "confirms" the wait, and earns the token back.
    4. Further polls are free, until one fails, is overdue, or stays open beside its successor.
    """

    def __init__(self, budget: Budget, *, first_is_free: bool) -> None:
        self.ticket: Ticket | None = None  # set while a poll is due, but has no token
        self.paid = False  # a poll has taken a token, which is not earned back yet
        self._budget = budget
        self._first_is_free = first_is_free
        self._priority = Priority.NORMAL
        self._confirmed = False  # the newest poll with an outcome got LEASE_HELD on time
        self._newest_outcome_began = -math.inf  # when that poll began

    @property
    def next_priority(self) -> Priority | None:
        """The priority of an unconfirmed wait's next token, or None if that poll is free."""
        return None if self._first_is_free else self._priority

    def admit(self, *, expected_responses: int) -> bool:
        """Reports whether a poll that is due may be sent. If not, call it again after `ticket`."""
        leader_keeps_up = self._confirmed and expected_responses <= 1
        if not (self._first_is_free or leader_keeps_up):
            self.ticket = self.ticket or self._budget.ticket(self._priority)
            if not self.ticket.done():
                return False
            self.paid = True
        self._first_is_free = False
        self.leave_queue()
        return True

    def leave_queue(self) -> None:
        if self.ticket:
            self.ticket.cancel()
        self.ticket = None

    def record_outcome(self, poll: Poll, error: LeaseError | None) -> None:
        """Records that a poll has ended, with a grant if error is None, or is overdue."""
        self._budget.earn(error, paid=self.paid and not poll.overdue)
        if poll.began < self._newest_outcome_began:
            return  # the outcome of a newer poll is already known
        self._newest_outcome_began = poll.began
        self._priority = Priority.SPARE if error and error.retry_after else Priority.NORMAL
        self._confirmed = bool(error and error.reason == "LEASE_HELD" and not poll.overdue)
        if self._confirmed:
            self.paid = False


class PollSlot:
    """Makes a wait hold a slot while it has open polls, until one of them returns LEASE_HELD.

    From then on, the wait is in the key's queue. It may stay there forever, so it needs no slot.
    """

    def __init__(self, slots: Slots) -> None:
        self._slots = slots
        self._slot: Slot | None = None
        self._joined_queue = False

    @property
    def pending(self) -> Ticket | None:
        """What to await while the wait is in line for a slot."""
        return self._slot.admitted if self._slot and not self._slot.admitted.done() else None

    def admit(self, paid_at: Priority | None) -> bool:
        """Reports whether a poll that is due may be sent. If not, call it again after `pending`."""
        if not self._joined_queue and not self._slot:
            self._slot = self._slots.join("acquire", paid_at)
        return not self.pending

    def on_held(self) -> None:
        self._joined_queue = True
        self.leave()

    def leave(self) -> bool:
        """Gives up the slot. Reports whether there was one."""
        slot, self._slot = self._slot, None
        if slot:
            slot.leave()
        return slot is not None


class PollSchedule:
    """The time of the next poll, and the limit on its length."""

    def __init__(self, start: float) -> None:
        self.next_at = start
        self.max_length = FIRST_POLL
        self._min_interval = 0.0

    def on_burst(self) -> None:
        """Shortens the next poll, so that a wait for a held key soon passes its slot on.

        A grant gets the usual time to arrive before another poll is sent.
        """
        self.max_length = MIN_POLL
        self._min_interval = FIRST_POLL * NEXT_POLL_SHARE

    def on_sent(self, length: float) -> None:
        self.next_at = now() + max(self._min_interval, length * NEXT_POLL_SHARE)
        self._min_interval = 0
        self.max_length = MAX_POLL

    def on_held(self, open_polls: int) -> None:
        """Handles LEASE_HELD. The next poll is sent sooner if none is open."""
        if open_polls == 0:
            self.next_at = min(self.next_at, now() + MIN_POLL)

    def on_failed(self, error: LeaseError) -> None:
        """Plans to join the queue again, with a short poll that confirms the wait quickly."""
        self.next_at = now() + requested_delay(error)
        self.max_length = MIN_POLL

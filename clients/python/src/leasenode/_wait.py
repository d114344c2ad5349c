"""Waits for a held key.

A "poll" is an acquire that the leader keeps in the key's queue for a short time. The leader skips a
waiter that has no open poll, so each poll is sent before the previous one ends. See "Waiting for a
key" in docs/reference/write-a-client.md.

All polls have the same request ID, so each takes over the previous one's place in the queue. That
one then returns LEASE_HELD. For example, with polls of 2 s, one is sent every 1.5 s. A poll that
has no response well after its length has passed is "overdue".

If a poll may have been granted without a response, Wait sets request.maybe_applied. Its caller,
_core, then finds out, and releases an unwanted grant.
"""

import asyncio
import math
from collections.abc import Collection
from dataclasses import dataclass

from ._call import Task, abandon, completed
from ._clock import now
from ._errors import UNSERVED, HeldError, LeaseError
from ._retry import backoff
from ._transport import Request, Response, Transport

MIN_POLL = 0.01
FIRST_POLL = 0.25  # the length of the first poll, and of the first after a failure
MAX_POLL = 10.0
MAX_WAITED = 600.0  # the limit on waited_ms, which tells the leader how long the caller has waited
NEXT_POLL_SHARE = 0.75  # the next poll is sent after this share of a poll's length
MIN_OVERDUE_DELAY = 1.0  # a response is overdue no sooner than this after the poll's length
# An overdue poll stays open for about a TTL, within these limits. A later grant would have expired.
MIN_POLL_TIMEOUT = 2.0
MAX_POLL_TIMEOUT = 30.0
SELF_WAIT_WARNING = 10.0  # long enough that callers which take turns at a key cause no warning
BUDGET_INTERVAL = 0.25  # how often a wait that lacks a hedge token checks again

# A wait continues after these errors.
RETRIED = UNSERVED | {"RESTORING", "ROLLED_BACK", "EXHAUSTED"}


def poll_request(request: Request, length: float, wait_began: float) -> Request:
    """Turns an acquire into a poll of the given length, for a wait that started at wait_began."""
    waited = min(MAX_WAITED, now() - wait_began)
    times = {"wait_ms": int(length * 1000), "waited_ms": int(waited * 1000)}
    return Request("acquire", (request.body or {}) | times)


@dataclass
class Poll:
    url: str
    began: float
    length: float  # how long the leader keeps it in the queue
    overdue_at: float
    overdue: bool = False  # it is overdue, and has been counted as a failure


class PollBudget:
    """Keeps a wait from piling up polls at a slow leader.

    A "hedge" is a duplicate of a request that has no response yet. It costs a token from a bucket
    that all calls share. A poll that overlaps another counts as one, until LEASE_HELD confirms that
    the wait is queued. See "Waiters" in docs/internals/client-retries.md.
    """

    def __init__(self, transport: Transport) -> None:
        self._endpoints = transport.endpoints
        self._hedges = transport.hedges
        # The start of the newest poll that has ended or is overdue.
        self._last_noted_began = -math.inf
        self._confirmed_queued = False  # that poll reported on time that the key is held
        self._paid = False  # the latest poll took a token
        self.denied = False  # a poll is due, but had no token

    def charge(self, open_polls: Collection[Poll]) -> None:
        """Pays for another poll if it is a hedge. Sets denied if it must not be sent."""
        hedge = self._is_hedge(open_polls)
        if hedge:
            paid = self._hedges.spend(1)
            if not paid:
                self.denied = True
                return
        self.denied = False
        self._paid = hedge

    def _is_hedge(self, open_polls: Collection[Poll]) -> bool:
        if self._confirmed_queued:
            return False
        # An endpoint is silent if it has served nothing since its poll should have ended, while
        # another has. If all open polls are at silent endpoints, a new one duplicates no work.
        silent = set()
        for poll in open_polls:
            if poll.overdue and self._endpoints.is_silent_since(poll.url, poll.began + poll.length):
                silent.add(poll.url)
        return any(poll.url not in silent for poll in open_polls)

    def note(self, poll: Poll, error: LeaseError) -> None:
        """Records that a poll has ended without a grant, or is overdue."""
        if poll.began < self._last_noted_began:
            return
        self._last_noted_began = poll.began
        self._confirmed_queued = error.reason == "LEASE_HELD" and not poll.overdue
        if self._confirmed_queued and self._paid:
            # The latest poll was no duplicate after all: the wait needs it to stay in the queue.
            self._paid = False
            self._hedges.refund()


class Wait:
    """The polls of one request ID. run() cancels any that are still open when it returns."""

    def __init__(self, transport: Transport, request: Request, longest_poll: float) -> None:
        self._transport = transport
        self._request = request
        self._longest_poll = max(MIN_POLL, min(MAX_POLL, longest_poll))
        self._polls: dict[Task, Poll] = {}
        self._created = now()
        self._next_poll_at = self._created
        self._newest_url = ""  # of the newest poll
        self._failures = 0
        self._joining_queue = True  # the next poll is the first, or follows a failure
        self._budget = PollBudget(transport)

    async def run(self, *, began: float, end: float) -> Response | None:
        """Polls until the deadline `end`, and returns the grant or None.

        After None, the caller must repeat the acquire without waiting, which also returns a grant
        whose response was lost.
        """
        try:
            while True:
                # Send a poll if one is due. Once there is no time for another, wait only for the
                # open polls that are not overdue.
                on_time = [poll for poll in self._polls.values() if not poll.overdue]
                wake_at = min((poll.overdue_at for poll in on_time), default=math.inf)
                left = end - now()
                if left >= MIN_POLL:
                    if now() >= self._next_poll_at:
                        self._start_poll(left, began)
                    wake_at = min(wake_at, self._next_poll_at, end)
                elif not on_time:
                    return None

                # Sleep until a poll ends, becomes overdue, or is due to be sent.
                finished = await completed(self._polls, wake_at)
                for task in finished:
                    poll = self._polls.pop(task)
                    outcome = task.result()
                    served = isinstance(outcome, Response) or outcome.reason not in UNSERVED
                    # The node was only slow. Record by how much, so that later polls allow for it.
                    if poll.overdue and served:
                        self._transport.hedges.observe(now() - poll.began - poll.length)
                    if isinstance(outcome, Response):
                        return outcome
                    self._handle_no_grant(poll, outcome)
                self._fail_overdue_polls()
        finally:
            # A poll that is still open may be granted before the leader sees it cancelled.
            if self._polls:
                self._request.maybe_applied = True
            abandon(self._polls)

    def _start_poll(self, time_left: float, wait_began: float) -> None:
        """Sends a poll of at most time_left seconds if the budget allows it, and plans the next."""
        self._budget.charge(self._polls.values())
        if self._budget.denied:
            self._next_poll_at = now() + BUDGET_INTERVAL
            return

        length = min(time_left, self._longest_poll, FIRST_POLL if self._joining_queue else MAX_POLL)
        # The longest poll is at most a quarter of the TTL, so four of them approximate the TTL.
        timeout = length + min(MAX_POLL_TIMEOUT, max(MIN_POLL_TIMEOUT, 4 * self._longest_poll))
        tolerance = max(MIN_OVERDUE_DELAY, self._transport.hedges.delay)
        request = poll_request(self._request, length, wait_began)
        self._newest_url = self._transport.endpoints.order[0]
        task = asyncio.create_task(self._send(self._newest_url, request, timeout))
        self._polls[task] = Poll(
            self._newest_url, now(), length, overdue_at=now() + length + tolerance
        )

        self._next_poll_at = now() + length * NEXT_POLL_SHARE
        self._joining_queue = False
        self._request.sent = True

    async def _send(self, url: str, request: Request, timeout: float) -> Response | LeaseError:
        connections = self._transport.connections
        # Ask for fresh connections if a poll is overdue, because the pooled ones may be dead. A
        # poll from before the pool was last replaced says nothing about them.
        fresh = any(
            poll.overdue and poll.began >= connections.replaced_at for poll in self._polls.values()
        )
        try:
            async with connections.long_read(timeout):
                return await self._transport.send(url, request, fresh=fresh)
        except TimeoutError:
            return request.unanswered(url, "no response")

    def _fail_overdue_polls(self) -> None:
        """Counts overdue polls as failures, so that the next poll goes to another endpoint."""
        for poll in self._polls.values():
            if not poll.overdue and now() >= poll.overdue_at:
                error = self._request.unanswered(poll.url, "no response yet")
                self._transport.endpoints.failed(poll.url, error)
                self._handle_no_grant(poll, error)
                poll.overdue = True  # it stays open, because it may carry the grant

    def _handle_no_grant(self, poll: Poll, error: LeaseError) -> None:
        """Plans the next poll after one without a grant, or raises if waiting cannot help."""
        if error.reason == "OUTCOME_UNKNOWN":
            self._request.maybe_applied = True
        self._budget.note(poll, error)

        over_quota = "quota" in error.metadata and not error.retry_after
        # "Held" is the normal end of a poll. The next is sent early if it was held back for lack of
        # a token, or if the wait has no poll left in the queue.
        if error.reason == "LEASE_HELD":
            self._failures = 0
            self._warn_of_self_wait(error)
            if self._budget.denied:
                self._next_poll_at = now()
            elif not self._polls:
                self._next_poll_at = min(self._next_poll_at, now() + MIN_POLL)
        elif over_quota or error.reason not in RETRIED:
            if self._polls:
                self._request.maybe_applied = True
            raise self._request.outcome(error)
        elif poll.url == self._newest_url and not poll.overdue:
            # The endpoint of the newest poll has failed, so the wait is probably not queued. Join
            # again after a backoff. An overdue poll has already been through this branch.
            self._next_poll_at = now() + backoff(self._failures, error)
            self._failures += 1
            self._joining_queue = True

    def _warn_of_self_wait(self, error: LeaseError) -> None:
        if not isinstance(error, HeldError) or now() - self._created < SELF_WAIT_WARNING:
            return
        if error.record.owner == (self._request.body or {}).get("owner"):
            self._transport.warn_of_self_wait(
                f"still waiting for {error.record.key!r}, which the same owner holds; "
                "locks are not reentrant"
            )

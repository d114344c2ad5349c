"""Overlapping polls; see "Waiting for a key" in docs/reference/write-a-client.md."""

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
FIRST_POLL = 0.25
MAX_POLL = 10.0
MAX_WAITED = 600.0
SELF_WAIT_WARNING = 10.0  # long enough that callers which take turns at a key cause no warning
BUDGET_INTERVAL = 0.25  # how often a wait that lacks a hedge token checks again


def poll_request(request: Request, length: float, began: float) -> Request:
    times = {"wait_ms": int(length * 1000), "waited_ms": int(min(MAX_WAITED, now() - began) * 1000)}
    return Request("acquire", (request.body or {}) | times)


@dataclass
class Poll:
    url: str
    began: float
    length: float
    overdue: float  # infinite once it has been reported

    @property
    def late(self) -> bool:
        return self.overdue == math.inf


class PollBudget:
    """Charges the extra polls of one wait to the client's hedge budget; see docs/reference/write-a-client.md."""

    def __init__(self, transport: Transport) -> None:
        self._endpoints, self._hedges = transport.endpoints, transport.hedges
        self._newest = -math.inf  # when the newest poll began that has ended or is overdue
        self._queued = False  # that poll reported on time that the key is held
        self._paid = False  # the latest poll took a token
        self.denied = False  # a poll is due, but had no token

    def allow(self, open_polls: Collection[Poll]) -> bool:
        """Reports whether the wait may send a poll now, and takes a token if that is a hedge."""
        silent = {
            p.url
            for p in open_polls
            if p.late and self._endpoints.is_silent_since(p.url, p.began + p.length)
        }
        hedge = not self._queued and any(poll.url not in silent for poll in open_polls)
        self.denied = hedge and not self._hedges.spend(1)
        if not self.denied:
            self._paid = hedge
        return not self.denied

    def note(self, poll: Poll, error: LeaseError) -> None:
        if poll.began >= self._newest:
            self._newest, self._queued = poll.began, error.reason == "LEASE_HELD" and not poll.late
            if self._queued and self._paid:  # the wait needs that poll to stay in the queue
                self._paid = False
                self._hedges.refund()


class Wait:
    """The polls of one request ID. None outlives run, so a grant for an abandoned ID is never seen."""

    def __init__(self, transport: Transport, request: Request, longest_poll: float) -> None:
        self._transport, self._request = transport, request
        self._longest = max(MIN_POLL, min(MAX_POLL, longest_poll))
        self._polls: dict[Task, Poll] = {}
        self._next = self._created = now()
        self._url = ""  # of the newest poll
        self._failures = 0
        self._starting = True  # the next poll is the first, or follows a failure
        self._budget = PollBudget(transport)

    async def run(self, *, began: float, end: float) -> Response | None:
        """Returns the grant, or None at the end: a plain acquire must then settle the outcome."""
        try:
            while True:
                overdue = min((poll.overdue for poll in self._polls.values()), default=math.inf)
                left = end - now()
                if left < MIN_POLL and overdue == math.inf:
                    return None
                if left >= MIN_POLL and now() >= self._next:
                    self._start(
                        min(left, self._longest, FIRST_POLL if self._starting else MAX_POLL), began
                    )
                wake = overdue if left < MIN_POLL else min(overdue, self._next, end)
                for task in await completed(self._polls, wake):
                    poll, outcome = self._polls.pop(task), task.result()
                    if poll.late and (
                        isinstance(outcome, Response) or outcome.reason not in UNSERVED
                    ):
                        self._transport.hedges.observe(now() - poll.began - poll.length)
                    if isinstance(outcome, Response):
                        return outcome
                    self._failed(poll, outcome)
                self._leave_overdue()
        finally:
            self._request.unknown |= bool(self._polls)
            abandon(self._polls)

    def _start(self, length: float, began: float) -> None:
        if not self._budget.allow(self._polls.values()):
            self._next = now() + BUDGET_INTERVAL
            return
        request = poll_request(self._request, length, began)
        self._url = self._transport.endpoints.order[0]
        task = asyncio.create_task(
            self._send(self._url, request, length + min(30, max(2, 4 * self._longest)))
        )
        self._polls[task] = Poll(
            self._url, now(), length, now() + length + max(1, self._transport.hedges.delay)
        )
        self._next = now() + length * 0.75
        self._starting, self._request.sent = False, True

    async def _send(self, url: str, request: Request, timeout: float) -> Response | LeaseError:
        connections = self._transport.connections
        fresh = any(
            poll.late and poll.began >= connections.replaced for poll in self._polls.values()
        )
        try:
            async with connections.long_read(timeout):
                return await self._transport.send(url, request, fresh=fresh)
        except TimeoutError:
            return request.unanswered(url, "no response")

    def _leave_overdue(self) -> None:
        for poll in self._polls.values():
            if now() >= poll.overdue:
                error = self._request.unanswered(poll.url, "no response yet")
                self._transport.endpoints.failed(poll.url, error)
                self._failed(poll, error)
                poll.overdue = math.inf  # it stays open, because it may carry the grant

    def _failed(self, poll: Poll, error: LeaseError) -> None:
        self._request.unknown |= error.reason == "OUTCOME_UNKNOWN"
        self._budget.note(poll, error)
        over_quota = "quota" in error.metadata and not error.retry_after
        if error.reason == "LEASE_HELD":
            self._failures = 0
            self._warn_of_self_wait(error)
            if self._budget.denied:
                self._next = now()
            elif not self._polls:
                self._next = min(self._next, now() + MIN_POLL)
        elif over_quota or error.reason not in UNSERVED | {"RESTORING", "ROLLED_BACK", "EXHAUSTED"}:
            self._request.unknown |= bool(self._polls)
            raise self._request.outcome(error)
        elif poll.url == self._url and not poll.late:
            self._next = now() + backoff(self._failures, error)
            self._failures += 1
            self._starting = True

    def _warn_of_self_wait(self, error: LeaseError) -> None:
        if not isinstance(error, HeldError) or now() - self._created < SELF_WAIT_WARNING:
            return
        if error.record.owner == (self._request.body or {}).get("owner"):
            self._transport.warn_of_self_wait(
                f"still waiting for {error.record.key!r}, which the same owner holds; locks are not reentrant"
            )

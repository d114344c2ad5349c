"""Overlapping polls; see "Waiting for a key" in docs/reference/grpc-api.md."""

import asyncio
import math
from dataclasses import dataclass

from ._call import Task, abandon, completed
from ._clock import now
from ._errors import UNSERVED, LeaseError
from ._retry import backoff
from ._transport import Request, Response, Transport

MIN_POLL = 0.01
FIRST_POLL = 0.25
MAX_POLL = 10.0
MAX_WAITED = 600.0


def poll_request(request: Request, length: float, began: float) -> Request:
    times = {"wait_ms": int(length * 1000), "waited_ms": int(min(MAX_WAITED, now() - began) * 1000)}
    return Request("acquire", (request.body or {}) | times)


@dataclass
class Poll:
    url: str
    overdue: float


class Wait:
    """The polls of one request ID. None outlives run, so a grant for an abandoned ID is never seen."""

    def __init__(self, transport: Transport, request: Request, longest_poll: float) -> None:
        self._transport, self._request = transport, request
        self._longest = max(MIN_POLL, min(MAX_POLL, longest_poll))
        self._polls: dict[Task, Poll] = {}
        self._next = now()
        self._url = ""  # of the newest poll
        self._failures = 0
        self._queued = False

    async def run(self, *, began: float, end: float) -> Response | None:
        """Returns the grant, or None at the end: a plain acquire must then settle the outcome."""
        try:
            while True:
                overdue = min((poll.overdue for poll in self._polls.values()), default=math.inf)
                left = end - now()
                if left < MIN_POLL and overdue == math.inf:
                    return None
                if left >= MIN_POLL and now() >= self._next:
                    self._start(min(left, self._longest, MAX_POLL if self._queued else FIRST_POLL), began)
                wake = overdue if left < MIN_POLL else min(overdue, self._next, end)
                for task in await completed(self._polls, wake):
                    poll, outcome = self._polls.pop(task), task.result()
                    if isinstance(outcome, Response):
                        return outcome
                    self._failed(poll, outcome)
                self._leave_overdue()
        finally:
            self._request.unknown |= bool(self._polls)
            abandon(self._polls)

    def _start(self, length: float, began: float) -> None:
        request = poll_request(self._request, length, began)
        self._url = self._transport.endpoints.order[0]
        task = asyncio.create_task(self._send(self._url, request, length + min(30, max(2, 4 * self._longest))))
        self._polls[task] = Poll(self._url, now() + length + max(1, self._transport.hedges.delay))
        self._next = now() + length * 0.75
        self._queued = self._request.sent = True

    async def _send(self, url: str, request: Request, timeout: float) -> Response | LeaseError:
        try:
            async with asyncio.timeout(timeout):
                return await self._transport.send(url, request)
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
        over_quota = "quota" in error.metadata and not error.retry_after
        if error.reason == "LEASE_HELD":
            self._failures = 0
            if not self._polls:
                self._next = min(self._next, now() + MIN_POLL)
        elif over_quota or error.reason not in UNSERVED | {"RESTORING", "ROLLED_BACK", "EXHAUSTED"}:
            self._request.unknown |= bool(self._polls)
            raise self._request.outcome(error)
        elif poll.url == self._url and poll.overdue != math.inf:
            self._next = now() + backoff(self._failures, error)
            self._failures += 1
            self._queued = False

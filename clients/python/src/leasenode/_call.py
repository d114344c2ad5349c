"""Retries and hedging; see docs/reference/write-a-client.md."""

import asyncio
import math
from collections.abc import Collection
from dataclasses import dataclass

from ._clock import MAX_SLEEP, now
from ._errors import UNSERVED, LeaseError, is_conclusive
from ._retry import backoff
from ._transport import Request, Response, Transport

MAX_OPEN_ATTEMPTS = 8
MIN_ATTEMPT = 0.05
MIN_LINGERING_HEDGE_DELAY = 0.5

Task = asyncio.Task[Response | LeaseError]


async def completed(tasks: Collection[Task], until: float) -> list[Task]:
    """Waits for a task to finish, at most until the given time. Returns the finished ones in order."""
    timeout = min(MAX_SLEEP, max(0, until - now()))
    if tasks:
        await asyncio.wait(tasks, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
    else:
        await asyncio.sleep(timeout)
    return [task for task in tasks if task.done()]


def abandon(tasks: Collection[Task]) -> None:
    """Cancels attempts without waiting: a caller that was cancelled meanwhile would drop a grant."""
    for task in tasks:
        task.cancel()


def no_token() -> LeaseError:
    return LeaseError("UNAVAILABLE", "nothing was sent: the token function has not returned")


@dataclass
class Attempt:
    url: str
    began: float


class Call:
    """The attempts of one request. They stay open until the call ends, and the first success wins."""

    def __init__(self, transport: Transport, request: Request, timeout: float) -> None:
        self._transport, self._endpoints, self._request = transport, transport.endpoints, request
        self._began = self._next = now()
        self._end = self._began + timeout
        self._open: dict[Task, Attempt] = {}
        self._tried: dict[str, float] = {}
        self._foreign: set[str] = set()
        self._failures = 2 * request.weight
        self._retrying = True  # the next attempt is not a hedge
        self._latest = request.unanswered(self._endpoints.order[0], "no response")
        self._rejection: LeaseError | None = None  # once set, no attempt starts

    async def run(self) -> Response:
        try:
            while now() < self._end and (self._open or not self._rejection):
                if now() >= self._next:
                    self._advance()
                for task in await completed(self._open, min(self._next, self._end)):
                    attempt, outcome = self._open.pop(task), task.result()
                    if isinstance(outcome, Response):
                        self._measure(attempt)
                        return outcome
                    self._failed(attempt, outcome)
            if self._open and not self._request.sent:
                raise no_token()
            self._request.unknown |= bool(self._open)
            raise self._request.outcome(self._rejection or self._latest)
        except asyncio.CancelledError:
            self._request.unknown |= self._request.sent and bool(self._open)
            raise
        finally:
            abandon(self._open)

    def _advance(self) -> None:
        left = self._end - now()
        floor = MIN_LINGERING_HEDGE_DELAY if self._request.lingers else 0
        delay = max(MIN_ATTEMPT, min(max(floor, self._transport.hedges.delay), left / 3))
        self._next = now() + delay
        for attempt in self._open.values():
            if now() - attempt.began >= delay:
                error = (
                    self._request.unanswered(attempt.url, "no response yet")
                    if self._request.sent
                    else no_token()
                )
                self._endpoints.failed(attempt.url, error)
        if len(self._open) >= MAX_OPEN_ATTEMPTS or (self._tried and left < MIN_ATTEMPT):
            return
        if url := self._route():
            sending = self._transport.send(
                url, self._request, fresh=not self._retrying and bool(self._busy())
            )
            self._retrying, self._tried[url] = False, now()
            self._open[asyncio.create_task(sending)] = Attempt(url, now())

    def _busy(self) -> set[str]:
        """Returns the endpoints with an open attempt on a connection that has not been replaced."""
        return {
            a.url for a in self._open.values() if a.began >= self._transport.connections.replaced
        }

    def _route(self) -> str | None:
        """Returns the endpoint for another attempt, and charges the budget if that is a hedge."""
        silent, redial, busy = self._endpoints.silent, self._endpoints.redial, self._busy()
        avoided = silent if now() - self._began < redial else set()
        for url in sorted(
            self._endpoints.order, key=lambda u: (u in avoided, self._tried.get(u, -math.inf))
        ):
            # A second attempt at an endpoint takes another connection, which may reach another node.
            if url not in busy or now() - self._tried[url] >= redial:
                free = self._retrying or busy <= silent - {url}
                return (
                    url if free or self._transport.hedges.spend(1 + self._request.weight) else None
                )
        return None

    def _measure(self, winner: Attempt) -> None:
        if not self._request.lingers:
            self._transport.hedges.observe(now() - winner.began)
        self._endpoints.silent |= {a.url for a in self._open.values() if a.began < winner.began} - {
            winner.url
        }

    def _failed(self, attempt: Attempt, error: LeaseError) -> None:
        self._request.unknown |= error.reason == "OUTCOME_UNKNOWN"
        self._latest = error
        if error.reason == "WRONG_CLUSTER":
            self._foreign.add(attempt.url)
        else:
            self._foreign.discard(attempt.url)
        if is_conclusive(error):  # an open attempt may have caused it, and may still succeed
            self._measure(attempt)
            self._rejection = error
            self._end = min(
                self._end, now() + (now() - attempt.began) + self._transport.hedges.delay
            )
        elif error.reason not in UNSERVED or self._foreign >= set(self._endpoints.order):
            self._rejection = self._rejection or error
        self._next = math.inf if self._rejection else now() + backoff(self._failures, error)
        self._failures += 1
        self._retrying = True

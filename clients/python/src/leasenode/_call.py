"""Sends a request until a node serves it.

A call consists of attempts, each an HTTP request to one endpoint. A retry is an attempt that
replaces a failed one. A hedge is an extra attempt that is sent while a slow one is still open:

    0.00 s  The first attempt goes to A, and gets no response yet. A is "busy" for this call.
    0.25 s  A hedge goes to B.
    0.26 s  B returns a result, which ends the call. The attempt at A is cancelled.
            A is marked as "silent", so that other calls avoid it too.

A call also ends when its time is up, or after a "rejection": an error that a retry would only
repeat, such as LEASE_HELD. See docs/internals/client-retries.md.
"""

import asyncio
import enum
import math
from collections.abc import Collection, Coroutine
from dataclasses import dataclass
from typing import Any

from ._clock import MAX_SLEEP, now
from ._errors import UNSERVED, LeaseError, is_conclusive
from ._request import Request, Response
from ._retry import Endpoints, backoff
from ._transport import Transport

MAX_OPEN_ATTEMPTS = 8
# With fewer seconds left, an attempt would probably be cancelled before its response arrives, and
# the caller would not know whether it was applied.
MIN_ATTEMPT = 0.05
# A session renewal "lingers": the leader delays it so that several can share a log entry. That is
# no sign of a slow node, so it is hedged later.
MIN_LINGERING_HEDGE_DELAY = 0.5

Task = asyncio.Task[Response | LeaseError]


async def completed(tasks: Collection[Task], until: float) -> list[Task]:
    """Waits until a task finishes or the time is up. Returns the finished tasks in order."""
    timeout = min(MAX_SLEEP, max(0, until - now()))
    if tasks:
        await asyncio.wait(tasks, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
    else:
        await asyncio.sleep(timeout)
    return [task for task in tasks if task.done()]


def abandon(tasks: Collection[Task]) -> None:
    """Cancels attempts without waiting for them.

    The caller may have a grant to return, and would lose it if it were cancelled while it waited.
    """
    for task in tasks:
        task.cancel()


def no_auth_token_error() -> LeaseError:
    """Returns the error for attempts that still wait for the application to supply a token."""
    return LeaseError("UNAVAILABLE", "nothing was sent: the token function has not returned")


@dataclass
class Attempt:
    url: str
    began: float


class AttemptKind(enum.Enum):
    FIRST = enum.auto()
    RETRY = enum.auto()
    HEDGE = enum.auto()


class Failures:
    """Collects the errors of a call's attempts, and decides whether another attempt can help."""

    def __init__(self, endpoints: Endpoints, initial: LeaseError) -> None:
        self.latest = initial
        self.rejection: LeaseError | None = None
        self._endpoints = endpoints
        self._wrong_cluster_urls: set[str] = set()

    def add(self, url: str, error: LeaseError) -> None:
        self.latest = error
        if error.reason == "WRONG_CLUSTER":
            self._wrong_cluster_urls.add(url)
        else:
            self._wrong_cluster_urls.discard(url)

        all_wrong_cluster = self._wrong_cluster_urls.issuperset(self._endpoints.order)
        worth_retrying = error.reason in UNSERVED and not all_wrong_cluster
        # A "conclusive" rejection, such as LEASE_HELD, also proves that no earlier attempt holds
        # the key. FORBIDDEN, for example, does not. So the caller gets a conclusive one if there is
        # any, and otherwise the first.
        if is_conclusive(error):
            self.rejection = error
        elif not worth_retrying:
            self.rejection = self.rejection or error


class Call:
    """The attempts of one request. They stay open until the call ends; the first success wins."""

    def __init__(self, transport: Transport, request: Request, timeout: float) -> None:
        self._transport = transport
        self._endpoints = transport.endpoints
        self._request = request
        self._began = now()
        self._end = self._began + timeout
        self._next_attempt_at = self._began
        self._open_attempts: dict[Task, Attempt] = {}
        self._tried_at: dict[str, float] = {}  # by endpoint
        # A large batch of renewals is expensive to repeat, so it starts with a longer backoff. The
        # weight is 0 for most requests, and 8 for a batch of 1,000.
        self._backoff_step = 2 * request.weight
        self._next_kind = AttemptKind.FIRST
        no_response = request.unanswered(self._endpoints.order[0], "no response")
        self._failures = Failures(self._endpoints, no_response)

    async def run(self) -> Response:
        """Returns the first successful response, or raises LeaseError."""
        try:
            response = await self._send_until_rejected()
            if not response:
                response = await self._await_open_attempts()
            if response:
                return response
            raise self._give_up()
        except asyncio.CancelledError:
            self._note_unanswered_attempts()
            raise
        finally:
            abandon(self._open_attempts)

    def _give_up(self) -> LeaseError:
        """Returns the error of a call in which no attempt has succeeded."""
        still_awaits_token = self._open_attempts and not self._request.maybe_sent
        if still_awaits_token:
            return no_auth_token_error()
        self._note_unanswered_attempts()
        # final_error() reports OUTCOME_UNKNOWN instead if an attempt may have been applied.
        return self._request.final_error(self._failures.rejection or self._failures.latest)

    async def _send_until_rejected(self) -> Response | None:
        """Makes attempts until one succeeds, one is rejected, or the time is up."""
        while not self._failures.rejection and now() < self._end:
            if now() >= self._next_attempt_at:
                self._attempt_if_allowed()
            response = await self._receive(until=min(self._next_attempt_at, self._end))
            if response:
                return response
        return None

    async def _await_open_attempts(self) -> Response | None:
        """After a rejection, waits for the attempts that may still succeed."""
        while self._failures.rejection and now() < self._end and self._open_attempts:
            response = await self._receive(until=self._end)
            if response:
                return response
        return None

    async def _receive(self, until: float) -> Response | None:
        """Handles the next attempts that finish, and returns the first success among them."""
        finished = await completed(self._open_attempts, until)
        for task in finished:
            attempt = self._open_attempts.pop(task)
            outcome = task.result()
            if isinstance(outcome, Response):
                self._measure(attempt)
                return outcome
            self._handle_error(attempt, outcome)
        return None

    def _note_unanswered_attempts(self) -> None:
        """Records that the attempts that are still open may be applied after the call has ended."""
        if self._request.maybe_sent and self._open_attempts:
            self._request.maybe_applied = True

    def _attempt_if_allowed(self) -> None:
        """Starts another attempt if one is allowed, and plans the one after it."""
        time_left = self._end - now()
        delay = self._hedge_delay(time_left)
        self._next_attempt_at = now() + delay
        self._report_overdue(delay)

        if len(self._open_attempts) >= MAX_OPEN_ATTEMPTS:
            return
        is_first = not self._tried_at
        if not is_first and time_left < MIN_ATTEMPT:
            return
        url = self._choose_endpoint()
        if not url:
            return
        if self._next_kind is AttemptKind.HEDGE:
            self._hedge(url)
        else:
            self._start_attempt(url, self._transport.send(url, self._request, fresh=False))

    def _hedge(self, url: str) -> None:
        """Starts a hedge, if the budget that limits the hedges of all calls can pay for it."""
        busy = self._busy_urls()
        # Only a hedge that duplicates work costs tokens. A silent endpoint is probably not working
        # on the request.
        duplicates_work = url in busy or any(other not in self._endpoints.silent for other in busy)
        if duplicates_work:
            cost = 1 + self._request.weight
            paid = self._transport.hedges.spend(cost)
            if not paid:
                return
        # If an attempt is still open, its connection may be dead, so use a new one.
        self._start_attempt(url, self._transport.send(url, self._request, fresh=bool(busy)))

    def _hedge_delay(self, time_left: float) -> float:
        """Returns how long to wait before a hedge, in a call that ends in time_left seconds."""
        delay = self._transport.hedges.delay
        if self._request.lingers:
            delay = max(MIN_LINGERING_HEDGE_DELAY, delay)
        delay = min(delay, time_left / 3)  # leave most of the time for further attempts
        return max(MIN_ATTEMPT, delay)

    def _report_overdue(self, delay: float) -> None:
        """Marks the endpoints of slow attempts as failed, so that other calls avoid them too."""
        for attempt in self._open_attempts.values():
            if now() - attempt.began < delay:
                continue
            if self._request.maybe_sent:
                error = self._request.unanswered(attempt.url, "no response yet")
            else:
                error = no_auth_token_error()
            self._endpoints.failed(attempt.url, error)

    def _busy_urls(self) -> set[str]:
        """Returns the endpoints at which this call has an open attempt.

        Attempts from before the connection pool was replaced do not count, because their
        connections are presumed dead.
        """
        replaced = self._transport.connections.replaced_at
        return {
            attempt.url for attempt in self._open_attempts.values() if attempt.began >= replaced
        }

    def _choose_endpoint(self) -> str | None:
        """Returns the endpoint that was tried least recently, or None if all are busy."""
        redial_after = self._endpoints.redial  # half a second for each endpoint
        busy = self._busy_urls()
        # Silent endpoints come last, but only early in the call. If it takes longer, one of them
        # may be the only endpoint that works.
        is_early_in_call = now() - self._began < redial_after
        avoided = self._endpoints.silent if is_early_in_call else set()

        def rank(url: str) -> tuple[bool, float]:
            return url in avoided, self._tried_at.get(url, -math.inf)

        for url in sorted(self._endpoints.order, key=rank):
            # A busy endpoint gets another attempt after a while. It may be a load balancer, through
            # which a new connection reaches another node.
            if url not in busy or now() - self._tried_at[url] >= redial_after:
                return url
        return None

    def _start_attempt(self, url: str, sending: Coroutine[Any, Any, Response | LeaseError]) -> None:
        self._next_kind = AttemptKind.HEDGE  # unless an attempt fails first
        self._tried_at[url] = now()
        attempt = Attempt(url, now())
        task = asyncio.create_task(sending)
        self._open_attempts[task] = attempt

    def _measure(self, winner: Attempt) -> None:
        """Records the winner's latency, and marks the endpoints that it has overtaken as silent."""
        if not self._request.lingers:
            self._transport.hedges.observe(now() - winner.began)
        for attempt in self._open_attempts.values():
            if attempt.began < winner.began and attempt.url != winner.url:
                self._endpoints.silent.add(attempt.url)

    def _handle_error(self, attempt: Attempt, error: LeaseError) -> None:
        self._failures.add(attempt.url, error)
        if error.reason == "OUTCOME_UNKNOWN":
            self._request.maybe_applied = True
        if is_conclusive(error):
            self._measure(attempt)
            self._end_soon(latency=now() - attempt.began)
        if not self._failures.rejection:
            self._plan_retry(error)

    def _end_soon(self, latency: float) -> None:
        """Shortens the call after a conclusive rejection.

        An attempt can be rejected because another attempt of the same call has succeeded. So the
        call does not end at once, but leaves just enough time for the other response to arrive.
        """
        self._end = min(self._end, now() + latency + self._transport.hedges.delay)

    def _plan_retry(self, error: LeaseError) -> None:
        self._next_kind = AttemptKind.RETRY
        self._next_attempt_at = now() + backoff(self._backoff_step, error)
        self._backoff_step += 1


async def call_until(transport: Transport, request: Request, end: float) -> Response:
    """Makes a call, and repeats it until end while the cluster says to retry later."""
    while True:
        try:
            return await Call(transport, request, end - now()).run()
        except LeaseError as error:
            delay = backoff(0, error)
            if not error.retry_after or now() + delay >= end:
                raise
        await asyncio.sleep(delay)

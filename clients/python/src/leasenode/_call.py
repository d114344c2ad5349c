"""Sends a request until a node serves it.

A call consists of attempts, each an HTTP request to one endpoint. A retry is an attempt that
replaces a failed one. A hedge is an extra attempt that is sent while a slow one is still open:

    0.00 s  The first attempt goes to A, and gets no response yet. A is "busy" for this call.
    0.25 s  A hedge goes to B.
    0.26 s  B returns a result, which ends the call. The attempt at A is cancelled.
            A is marked as "silent", so that other calls avoid it too.

A call also ends when its time is up, or after a "rejection": an error that a retry would only
repeat, such as LEASE_HELD. Retries and hedges wait for a token; see _budget.py.
In a burst, the call first waits for a slot; see _slots.py.
"""

import asyncio
import math
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any

from ._budget import Priority, Ticket
from ._clock import MAX_SLEEP, now
from ._errors import UNSERVED, LeaseError, is_conclusive
from ._request import Request, Response
from ._retry import Endpoints, requested_delay
from ._slots import SLOTS_PER_LINE, Slot
from ._transport import Transport

MAX_OPEN_ATTEMPTS = 8
# With fewer seconds left, an attempt would probably be cancelled before its response arrives, and
# the caller would not know whether it was applied.
MIN_ATTEMPT = 0.05
# A session renewal "lingers": the leader delays it so that several can share a log entry. That is
# no sign of a slow node, so it is hedged later, and its latency is measured separately.
MIN_LINGERING_HEDGE_DELAY = 0.5

Task = asyncio.Task[Response | LeaseError]


async def completed(tasks: Collection[Task], until: float, ticket: Ticket | None) -> list[Task]:
    """Waits until a task or the ticket is done, or the time is up. Returns the finished tasks."""
    timeout = min(MAX_SLEEP, max(0, until - now()))
    awaited: list[asyncio.Future[Any]] = [*tasks, ticket] if ticket else [*tasks]
    if awaited:
        await asyncio.wait(awaited, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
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
    paid: bool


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
        self._hedges = transport.lingering_hedges if request.lingers else transport.hedges
        self._end = now() + timeout
        self._start_clock()
        self._open_attempts: dict[Task, Attempt] = {}
        self._tried_at: dict[str, float] = {}  # by endpoint
        self._ticket: Ticket | None = None  # for the next attempt
        no_response = request.unanswered(self._endpoints.order[0], "no response")
        self._failures = Failures(self._endpoints, no_response)

    def _start_clock(self) -> None:
        self._began = now()
        # From then on, there is no time to try every pooled connection, all of which may be dead.
        self._hurry_at = self._began + (self._end - self._began) / 4
        self._next_attempt_at = self._began

    async def run(self) -> Response:
        """Returns the first successful response, or raises LeaseError."""
        request = self._request
        if request.renewal:
            return await self._make_attempts()
        slot = self._transport.slots.join(request.path, self._priority() if request.cause else None)
        try:
            if not slot.admitted.done():
                await self._await_slot(slot)
            return await self._make_attempts()
        finally:
            slot.leave()

    async def _await_slot(self, slot: Slot) -> None:
        """Returns when the call is admitted, or raises if that leaves too little time to succeed.

        In an overload, every call is admitted at its last moment, so they would all time out.
        """
        latest = self._end - max(MIN_ATTEMPT, (self._end - self._began) / 4)
        while not slot.admitted.done() and now() < latest:
            await completed((), latest, slot.admitted)
        if now() >= latest:
            problem = f"nothing was sent: {SLOTS_PER_LINE} other requests are still pending"
            error = self._request.cause or LeaseError("UNAVAILABLE", problem)
            raise self._request.final_error(error)
        self._start_clock()  # the time in the line says nothing about nodes or connections

    async def _make_attempts(self) -> Response:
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
        if self._request.cause and not self._tried_at:
            return self._request.final_error(self._request.cause)
        still_awaits_token = self._open_attempts and not self._request.maybe_sent
        if still_awaits_token:
            return no_auth_token_error()
        self._note_unanswered_attempts()
        # final_error() reports OUTCOME_UNKNOWN instead if an attempt may have been applied.
        return self._request.final_error(self._failures.rejection or self._failures.latest)

    async def _send_until_rejected(self) -> Response | None:
        """Makes attempts until one succeeds, one is rejected, or the time is up."""
        if not self._request.cause and now() < self._end:
            self._start_attempt(paid=False)
        try:
            while not self._failures.rejection and now() < self._end:
                if self._ticket and self._ticket.done():
                    self._ticket = None
                    self._start_attempt(paid=True)
                elif now() >= self._next_attempt_at:
                    self._request_attempt()
                response = await self._receive(until=min(self._next_attempt_at, self._end))
                if response:
                    return response
            return None
        finally:
            if self._ticket:
                self._ticket.cancel()
            self._ticket = None

    async def _await_open_attempts(self) -> Response | None:
        """After a rejection, waits for the attempts that may still succeed."""
        while self._failures.rejection and now() < self._end and self._open_attempts:
            response = await self._receive(until=self._end)
            if response:
                return response
        return None

    async def _receive(self, until: float) -> Response | None:
        """Handles the next attempts that finish, and returns the first success among them."""
        finished = await completed(self._open_attempts, until, self._ticket)
        for task in finished:
            attempt = self._open_attempts.pop(task)
            outcome = task.result()
            if isinstance(outcome, Response):
                self._transport.budget.earn(None, paid=attempt.paid)
                self._measure(attempt)
                return outcome
            self._transport.budget.earn(outcome, paid=attempt.paid)
            self._handle_error(attempt, outcome)
        return None

    def _note_unanswered_attempts(self) -> None:
        """Records that the attempts that are still open may be applied after the call has ended."""
        if self._request.maybe_sent and self._open_attempts:
            self._request.maybe_applied = True

    def _request_attempt(self) -> None:
        """Queues for the token of a retry or a hedge, if one is allowed."""
        delay = self._hedge_delay()
        self._report_overdue(delay)
        self._next_attempt_at = now() + delay if self._open_attempts else math.inf
        if not self._ticket and self._choose_endpoint():
            self._ticket = self._transport.budget.ticket(self._priority())

    def _priority(self) -> Priority:
        request = self._request
        if request.renewal:
            return Priority.URGENT
        was_rejected = request.cause and request.cause.retry_after and not self._tried_at
        return Priority.SPARE if was_rejected and request.path == "acquire" else Priority.NORMAL

    def _start_attempt(self, *, paid: bool) -> None:
        """Starts an attempt if one is allowed, and plans a hedge."""
        self._next_attempt_at = now() + self._hedge_delay()
        url = self._choose_endpoint()
        if not url:
            return
        # If url is busy, no endpoint has responded, so the pooled connections may be dead.
        busy = self._busy_urls()
        distrusts_pool = url in busy or (bool(busy) and now() >= self._hurry_at)
        fresh = distrusts_pool or (paid and self._take_redial(url))
        self._tried_at[url] = now()
        task = asyncio.create_task(self._transport.send(url, self._request, fresh=fresh))
        self._open_attempts[task] = Attempt(url, now(), paid)

    def _take_redial(self, url: str) -> bool:
        for_renewal = self._request.renewal and self._endpoints.take_renewal_redial(url)
        return for_renewal or self._endpoints.take_redial(url)

    def _hedge_delay(self) -> float:
        delay = self._hedges.delay
        if self._request.lingers:
            delay = max(MIN_LINGERING_HEDGE_DELAY, delay)
        limit = (self._end - now()) / 3  # leave most of the time for further attempts
        if self._request.renewal:  # but do not hedge every renewal of a slow cluster
            limit = max(limit, 1.25 * self._hedges.latency)
        return max(MIN_ATTEMPT, min(delay, limit))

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
        """Returns the endpoint that was tried least recently, or None if no attempt is allowed."""
        out_of_time = self._tried_at and self._end - now() < MIN_ATTEMPT
        if out_of_time or len(self._open_attempts) >= MAX_OPEN_ATTEMPTS:
            return None
        redial_after = self._endpoints.redial  # half a second for each endpoint
        busy_for = min(redial_after, self._hurry_at - self._began)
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
            if url not in busy or now() - self._tried_at[url] >= busy_for:
                return url
        return None

    def _measure(self, winner: Attempt) -> None:
        """Records the winner's latency, and marks the endpoints that it has overtaken as silent."""
        self._hedges.observe(now() - winner.began)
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
            self._next_attempt_at = now() + requested_delay(error)

    def _end_soon(self, latency: float) -> None:
        """Shortens the call after a conclusive rejection.

        An attempt can be rejected because another attempt of the same call has succeeded. So the
        call does not end at once, but leaves just enough time for the other response to arrive.
        """
        self._end = min(self._end, now() + latency + self._transport.hedges.delay)


async def call_until(transport: Transport, request: Request, end: float) -> Response:
    """Makes a call, and repeats it until end while the cluster says to retry later."""
    while True:
        try:
            return await Call(transport, request, end - now()).run()
        except LeaseError as error:
            delay = requested_delay(error)
            if not error.retry_after or now() + delay >= end:
                raise
            request.cause = error
        await asyncio.sleep(delay)

"""Sends a request until a node serves it.

A call consists of attempts. A retry is an attempt that replaces a failed one. A hedge is an extra
attempt that is sent while a slow one is still open. See docs/internals/client-retries.md.

A node "serves" an attempt if it returns a result or a definite error, such as that the key is held.
All calls of a client share this state, which the Transport holds:

- endpoints lists the URLs in order of preference. One is "silent" if an attempt there was still
  open when a later attempt was served elsewhere. endpoints.redial is how long to wait for an
  endpoint before trying it on another connection.
- hedges provides the delay before a hedge, and a token bucket that limits the rate of hedges.
- connections is the connection pool, which is replaced when its connections seem dead.
"""

import asyncio
import math
from collections.abc import Collection
from dataclasses import dataclass

from ._clock import MAX_SLEEP, now
from ._errors import UNSERVED, LeaseError, is_conclusive
from ._retry import backoff
from ._transport import Request, Response, Transport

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
    return LeaseError("UNAVAILABLE", "nothing was sent: the token function has not returned")


@dataclass
class Attempt:
    url: str
    began: float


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
        self._wrong_cluster_urls: set[str] = set()  # the endpoints that belong to another cluster
        # The weight is 1 per 125 renewals in a batch, and 0 for other requests. A large batch is
        # expensive to repeat, so it starts with a longer backoff, and its hedges cost more tokens.
        self._backoff_step = 2 * request.weight
        self._next_is_retry = True  # not a hedge; the first attempt counts as a retry
        self._latest_error = request.unanswered(self._endpoints.order[0], "no response")
        self._rejection: LeaseError | None = None  # once set, no attempt starts

    async def run(self) -> Response:
        """Returns the first successful response, or raises LeaseError."""
        try:
            # After a rejection, continue only while an open attempt may still succeed.
            while now() < self._end and (self._open_attempts or not self._rejection):
                if now() >= self._next_attempt_at:
                    self._retry_or_hedge()
                finished = await completed(
                    self._open_attempts, min(self._next_attempt_at, self._end)
                )
                for task in finished:
                    attempt = self._open_attempts.pop(task)
                    outcome = task.result()
                    if isinstance(outcome, Response):
                        self._measure(attempt)
                        return outcome
                    self._handle_error(attempt, outcome)

            # The call has failed. An attempt that is still open may yet be applied, unless it is
            # still waiting for its authentication token.
            if self._open_attempts and not self._request.sent:
                raise no_auth_token_error()
            if self._open_attempts:
                self._request.maybe_applied = True
            raise self._request.outcome(self._rejection or self._latest_error)
        except asyncio.CancelledError:
            if self._request.sent and self._open_attempts:
                self._request.maybe_applied = True
            raise
        finally:
            abandon(self._open_attempts)

    def _retry_or_hedge(self) -> None:
        """Starts another attempt if one is allowed, and plans the one after it."""
        time_left = self._end - now()
        delay = self._hedge_delay(time_left)
        self._next_attempt_at = now() + delay
        self._report_overdue(delay)

        if len(self._open_attempts) >= MAX_OPEN_ATTEMPTS:
            return
        if self._tried_at and time_left < MIN_ATTEMPT:
            return
        url = self._choose_endpoint()
        if not url:
            return
        if self._costs_hedge_tokens(url):
            paid = self._transport.hedges.spend(1 + self._request.weight)
            if not paid:
                return
        self._start_attempt(url)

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
            if self._request.sent:
                error = self._request.unanswered(attempt.url, "no response yet")
            else:
                error = no_auth_token_error()
            self._endpoints.failed(attempt.url, error)

    def _busy_urls(self) -> set[str]:
        """Returns the endpoints with an open attempt on a connection that has not been replaced."""
        replaced = self._transport.connections.replaced_at
        return {
            attempt.url for attempt in self._open_attempts.values() if attempt.began >= replaced
        }

    def _choose_endpoint(self) -> str | None:
        """Returns the endpoint that was tried least recently, or None if all are busy."""
        redial = self._endpoints.redial
        busy = self._busy_urls()
        # At first, silent endpoints come last. Later, one of them may be the only one that works.
        avoided = self._endpoints.silent if now() - self._began < redial else set()

        def rank(url: str) -> tuple[bool, float]:
            return url in avoided, self._tried_at.get(url, -math.inf)

        for url in sorted(self._endpoints.order, key=rank):
            # A busy endpoint gets another attempt after a while. That takes another connection,
            # which may reach another node.
            if url not in busy or now() - self._tried_at[url] >= redial:
                return url
        return None

    def _costs_hedge_tokens(self, url: str) -> bool:
        """Reports whether an attempt at url is charged to the hedge budget."""
        if self._next_is_retry:
            return False
        # If all open attempts are at other endpoints that are silent, probably no node is working
        # on the request. The hedge then duplicates no work, so it is free.
        other_silent = self._endpoints.silent - {url}
        return not self._busy_urls().issubset(other_silent)

    def _start_attempt(self, url: str) -> None:
        # A hedge uses a new connection, in case the pooled ones are dead.
        fresh = not self._next_is_retry and bool(self._busy_urls())
        sending = self._transport.send(url, self._request, fresh=fresh)
        self._next_is_retry = False
        self._tried_at[url] = now()
        attempt = Attempt(url, now())
        task = asyncio.create_task(sending)
        self._open_attempts[task] = attempt

    def _measure(self, winner: Attempt) -> None:
        """Records the latency of a served attempt. The endpoints that it overtook are silent."""
        if not self._request.lingers:
            self._transport.hedges.observe(now() - winner.began)
        for attempt in self._open_attempts.values():
            if attempt.began < winner.began and attempt.url != winner.url:
                self._endpoints.silent.add(attempt.url)

    def _handle_error(self, attempt: Attempt, error: LeaseError) -> None:
        """Handles an attempt's error: plans a retry, or records it as the call's rejection."""
        self._latest_error = error
        if error.reason == "OUTCOME_UNKNOWN":
            self._request.maybe_applied = True
        if error.reason == "WRONG_CLUSTER":
            self._wrong_cluster_urls.add(attempt.url)
        else:
            self._wrong_cluster_urls.discard(attempt.url)

        # A conclusive error, such as LEASE_HELD, also settles the outcome of earlier attempts. So
        # it replaces a rejection that does not, such as FORBIDDEN.
        if is_conclusive(error):
            self._measure(attempt)
            self._rejection = error
            # An open attempt may have succeeded and caused the rejection. Give it time to respond.
            latency = now() - attempt.began
            self._end = min(self._end, now() + latency + self._transport.hedges.delay)
        elif error.reason not in UNSERVED or self._wrong_cluster_urls.issuperset(
            self._endpoints.order
        ):
            self._rejection = self._rejection or error

        if self._rejection:
            self._next_attempt_at = math.inf
        else:
            self._next_attempt_at = now() + backoff(self._backoff_step, error)
        self._backoff_step += 1
        self._next_is_retry = True

"""Waits for a held key, by sending a series of "polls".

A poll is an acquire that the leader keeps in the key's queue for a short time, the poll's "length".
The leader skips a waiter that has no open poll, so each poll is sent before the previous one ends.
All polls have the same request ID, so each takes over the previous poll's place in the queue.
For example, with a length of 2 s:

    0.0 s   Poll A is sent.
    1.5 s   Poll B is sent, and replaces A in the queue. A returns LEASE_HELD.
    3.0 s   If A still has no response, it is "overdue", and the wait tries another endpoint.

See "Waiting for a key" in docs/reference/write-a-client.md.
"""

import asyncio
import math

from ._budget import Ticket
from ._call import Task, abandon, completed
from ._clock import now
from ._errors import UNSERVED, HeldError, LeaseError
from ._poll import MAX_POLL, MIN_POLL, Poll, PollBudget, PollSchedule, PollSlot
from ._request import Request, Response
from ._transport import Transport

MAX_WAITED = 600.0  # the limit on waited_ms, which tells the leader how long the caller has waited
MIN_OVERDUE_DELAY = 1.0  # a response is overdue no sooner than this after the poll's length
# These limit how long a poll stays open after its length; see Wait._poll_timeout.
MIN_POLL_TIMEOUT = 2.0
MAX_POLL_TIMEOUT = 30.0
# A wait for a key that the same owner holds may be a deadlock, and causes a warning after this
# long. Shorter waits are normal when callers take turns at a key.
SELF_WAIT_WARNING = 10.0

# A wait continues after these errors. UNSERVED has those that mean that no node served the request.
RETRIED = UNSERVED | {"RESTORING", "ROLLED_BACK", "EXHAUSTED"}
DENIED = frozenset({"UNAUTHENTICATED", "FORBIDDEN"})


def ends_wait(error: LeaseError) -> bool:
    """Reports whether further polls are pointless after an error other than LEASE_HELD."""
    over_quota = "quota" in error.metadata and not error.retry_after
    return over_quota or error.reason not in RETRIED


def poll_request(request: Request, length: float, wait_began: float) -> Request:
    """Turns an acquire into a poll of the given length, for a wait that started at wait_began."""
    waited = min(MAX_WAITED, now() - wait_began)
    times = {"wait_ms": int(length * 1000), "waited_ms": int(waited * 1000)}
    return Request("acquire", (request.body or {}) | times)


class Wait:
    """Sends the polls of one acquire request.

    A poll can be granted although its response is lost. Whenever that may have happened, Wait sets
    request.maybe_applied, so that the caller looks for such a grant, and releases it if unwanted.
    """

    def __init__(self, transport: Transport, request: Request, longest_poll: float) -> None:
        self._transport = transport
        self._request = request
        self._longest_poll = max(MIN_POLL, min(MAX_POLL, longest_poll))
        self._polls: dict[Task, Poll] = {}  # the open polls, by the task that sends each
        self._created = now()
        self._schedule = PollSchedule(self._created)  # says when the next poll is due
        self._newest_url = ""  # the endpoint of the newest poll
        self._budget = PollBudget(transport.budget, first_is_free=not request.cause)
        self._slot = PollSlot(transport.slots)
        self._overdue_at: dict[str, float] = {}  # by endpoint, since the latest LEASE_HELD
        self._denial: LeaseError | None = None  # ends the wait, once its open polls have ended

    async def run(self, *, began: float, end: float) -> Response | None:
        """Polls until the deadline `end`, and returns the grant or None.

        `began` is when the caller began to wait. After None, the caller must repeat the acquire
        without waiting, which also returns a grant whose response was lost.
        """
        try:
            while True:
                on_time = [poll for poll in self._polls.values() if not poll.overdue]
                time_left = end - now()
                can_poll_again = time_left >= MIN_POLL and not self._denial
                if not can_poll_again and not on_time:
                    if self._denial:
                        self._assume_open_polls_granted()
                        raise self._request.final_error(self._denial)
                    return None  # overdue polls are not worth waiting for

                wake_at = min((poll.overdue_at for poll in on_time), default=math.inf)
                if can_poll_again:
                    if now() >= self._schedule.next_at:
                        self._start_poll(time_left, began)
                    due_at = math.inf if self._awaited else self._schedule.next_at
                    wake_at = min(wake_at, due_at, end)
                else:
                    self._budget.leave_queue()

                # Sleep until a poll ends, becomes overdue, is due to be sent, or is admitted.
                response = await self._receive(until=wake_at)
                if response:
                    return response
                self._fail_overdue_polls()
        finally:
            self._budget.leave_queue()
            self._assume_open_polls_granted()
            abandon(self._polls)
            self._slot.leave()

    @property
    def _awaited(self) -> Ticket | None:
        """The slot or the token for which a poll that is due waits."""
        return self._slot.pending or self._budget.ticket

    def _assume_open_polls_granted(self) -> None:
        """Records that an open poll may be granted before the leader sees it cancelled."""
        if self._polls:
            self._request.maybe_applied = True

    def _start_poll(self, time_left: float, wait_began: float) -> None:
        """Sends a poll of at most time_left seconds if the budget allows it, and plans the next."""
        has_slot = self._slot.admit(self._budget.next_priority)
        if not has_slot:
            self._schedule.on_burst()
            return
        on_time = sum(not poll.overdue for poll in self._polls.values())
        allowed = self._budget.admit(expected_responses=on_time)
        if not allowed:
            return

        length = min(time_left, self._longest_poll, self._schedule.max_length)
        timeout = self._poll_timeout(length)
        normal_latency = self._transport.hedges.delay  # judging by recent responses
        overdue_delay = max(MIN_OVERDUE_DELAY, normal_latency)
        request = poll_request(self._request, length, wait_began)
        url = self._transport.endpoints.order[0]  # the preferred endpoint
        self._newest_url = url
        fresh = self._needs_new_connection(url)
        task = asyncio.create_task(self._send(url, request, timeout, fresh=fresh))
        self._polls[task] = Poll(url, now(), length, overdue_at=now() + length + overdue_delay)

        self._schedule.on_sent(length)
        self._request.maybe_sent = True

    def _poll_timeout(self, length: float) -> float:
        """Returns how long to keep a poll open: for its length, plus about one TTL.

        A grant that arrived any later would already have expired.
        """
        approximate_ttl = 4 * self._longest_poll  # the longest poll is at most a quarter of the TTL
        return length + min(MAX_POLL_TIMEOUT, max(MIN_POLL_TIMEOUT, approximate_ttl))

    async def _send(
        self, url: str, request: Request, timeout: float, *, fresh: bool
    ) -> Response | LeaseError:
        try:
            async with self._transport.connections.long_read(timeout):
                return await self._transport.send(url, request, fresh=fresh)
        except TimeoutError:
            return request.unanswered(url, "no response")

    def _needs_new_connection(self, url: str) -> bool:
        """Reports whether the pooled connections to url may be dead, or lead to a failed node."""
        if not self._budget.paid:
            return False
        was_silent = self._overdue_at.get(url, -math.inf) > self._transport.connections.replaced_at
        return was_silent or self._transport.endpoints.take_redial(url)

    async def _receive(self, until: float) -> Response | None:
        """Waits for polls to end, until the given time. Returns the first grant, or None."""
        finished = await completed(self._polls, until, self._awaited)
        for task in finished:
            poll = self._polls.pop(task)
            outcome = task.result()
            served = isinstance(outcome, Response) or outcome.reason not in UNSERVED
            if poll.overdue and served:  # the node was only slow, which later polls allow for
                latency = now() - poll.began - poll.length
                self._transport.hedges.observe(latency)
            if isinstance(outcome, Response):
                self._budget.record_outcome(poll, None)
                return outcome
            self._on_error(poll, outcome)
        if finished and not self._polls:
            self._pass_slot_on()
        return None

    def _pass_slot_on(self) -> None:
        """Lets others go first, because a wait that keeps failing must not block them."""
        had_slot = self._slot.leave()
        if had_slot:
            self._budget.leave_queue()  # a token is of no use without a slot

    def _on_error(self, poll: Poll, error: LeaseError) -> None:
        """Plans the next poll after one has ended in an error, or raises if waiting cannot help."""
        self._note_no_grant(poll, error)
        if error.reason == "LEASE_HELD":  # the normal end of a poll
            self._transport.upkeep.stay_connected = True
            self._overdue_at.clear()
            self._slot.on_held()
            self._warn_of_self_wait(error)
            self._schedule.on_held(open_polls=len(self._polls))
        elif error.reason in DENIED:
            # Giving up on an open poll would make the outcome unknown, and so hide the reason.
            self._denial = error
        elif ends_wait(error):
            self._assume_open_polls_granted()
            raise self._request.final_error(error)
        elif not poll.overdue:  # otherwise _on_overdue has done this
            self._requeue(poll, error)

    def _fail_overdue_polls(self) -> None:
        for poll in self._polls.values():
            if not poll.overdue and now() >= poll.overdue_at:
                self._on_overdue(poll)

    def _on_overdue(self, poll: Poll) -> None:
        """Moves on to another endpoint. The poll stays open, because it may carry the grant."""
        poll.overdue = True
        if poll.began >= self._transport.connections.replaced_at:
            self._overdue_at[poll.url] = now()
        error = self._request.unanswered(poll.url, "no response yet")
        self._transport.endpoints.failed(poll.url, error)
        self._note_no_grant(poll, error)
        self._requeue(poll, error)

    def _note_no_grant(self, poll: Poll, error: LeaseError) -> None:
        """Records that a poll has failed, has found the key held, or is overdue."""
        if error.reason == "OUTCOME_UNKNOWN":
            self._request.maybe_applied = True
        self._budget.record_outcome(poll, error)

    def _requeue(self, poll: Poll, error: LeaseError) -> None:
        """Plans to join the queue again, if the wait has probably dropped out."""
        # If the newest poll went to another endpoint, that poll may still be in the queue.
        if poll.url == self._newest_url:
            self._schedule.on_failed(error)
            if error.retry_after:
                self._budget.leave_queue()

    def _warn_of_self_wait(self, error: LeaseError) -> None:
        if not isinstance(error, HeldError) or now() - self._created < SELF_WAIT_WARNING:
            return
        if error.record.owner == (self._request.body or {}).get("owner"):
            self._transport.warn_of_self_wait(
                f"still waiting for {error.record.key!r}, which the same owner holds, "
                "in this process or another; locks are not reentrant"
            )

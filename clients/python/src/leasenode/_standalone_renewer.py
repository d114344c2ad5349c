"""Renews the "standalone" leases: those that no session is known to extend.

A Grant is the local state of one lease. Each renewal also asks to attach its lease to the holder's
session, if there is one. After that, the lease needs no more renewals of its own.

Times, such as `at` (the present) and `began` (the start of a request), are readings of now().
"""

import asyncio
import itertools
import math

from ._batches import batch_parser, batches
from ._errors import LeaseError
from ._grant import Grant
from ._records import Record
from ._renewals import Renewals
from ._request import Request
from ._session import Session
from ._timing import Timing

NO_SESSION = 0  # the session ID of a renewal that does not attach its lease
MAX_OPEN_BATCHES = 32


class StandaloneRenewer:
    """Renews leases in batches, each until a renewal has attached it to a session."""

    def __init__(self, timing: Timing, renewals: Renewals) -> None:
        self.grants: set[Grant] = set()
        self._timing = timing
        self._renewals = renewals
        # The leases whose renewal is due but not sent yet. The dict is an ordered set.
        self._queued: dict[Grant, None] = {}
        self._open_batches: set[asyncio.Task[None]] = set()

    def add(self, grant: Grant) -> None:
        self.grants.add(grant)

    def remove(self, grant: Grant) -> None:
        self.grants.discard(grant)
        self._queued.pop(grant, None)

    def renewal_due_at(self) -> float:
        """Returns when the next batch can be sent, or math.inf."""
        if len(self._open_batches) >= MAX_OPEN_BATCHES:
            return math.inf
        return min(map(self._renewals.due_at, self.grants), default=math.inf)

    def take_due_batches(self, at: float) -> list[list[Grant]]:
        """Queues the standalone leases that are due, and takes as many batches as may be sent."""
        not_queued = self.grants.difference(self._queued)
        newly_due = [grant for grant in not_queued if at >= self._renewals.due_at(grant)]
        # Leases that became due together go in key order, so that each batch rewrites few pages of
        # the cluster's store.
        newly_due.sort(key=lambda grant: (grant.renewal_began, grant.record.key))
        self._queued.update(dict.fromkeys(newly_due))

        self._open_batches = {task for task in self._open_batches if not task.done()}
        free_slots = MAX_OPEN_BATCHES - len(self._open_batches)
        due = list(itertools.islice(batches(self._queued), free_slots))
        for grant in itertools.chain(*due):
            del self._queued[grant]
        return due

    def start_batch(self, batch: list[Grant], session: Session | None, at: float) -> None:
        """Starts to renew leases, and to attach them to the session if there is one."""
        cause = self._renewals.cause(batch, at)
        task = self._renewals.start(self._renew_batch(batch, session, at, cause), batch, at)
        self._open_batches.add(task)

    async def _renew_batch(
        self, batch: list[Grant], session: Session | None, began: float, cause: LeaseError | None
    ) -> None:
        # The cluster can attach a lease and detach it again before this response arrives. Number
        # each lease's renewal, so that session.attach() can recognize such an outdated response.
        numbers = [grant.renewal_order.next_number() for grant in batch]
        request = self.batch_request(batch, session.id if session else NO_SESSION)
        request.cause = cause
        try:
            response = await self._renewals.call(request)
        except LeaseError as error:
            for grant in batch:
                self._renewals.plan_retry(grant, affected=grant, error=error, began=began)
            return

        for grant, number, result in zip(batch, numbers, response.results):
            failure = self.apply_result(grant, result, response.sent)
            if failure:
                if failure.reason != "LEASE_LOST":
                    self._renewals.plan_retry(grant, affected=grant, error=failure, began=began)
            elif session and confirms_attachment(result, session):
                attached = session.attach(grant, number)
                if attached:
                    self.remove(grant)

    def batch_request(self, batch: list[Grant], session_id: int) -> Request:
        fields = {"ttl_ms": round(self._timing.ttl * 1000), "session": str(session_id)}
        return Request(
            "renew-batch",
            {"renewals": [grant.name | fields for grant in batch]},
            parse=batch_parser(len(batch)),
            renewal=True,
            lingers=len(batch) > 100,  # a large batch is slow, and expensive to repeat
        )

    def apply_result(
        self, grant: Grant, result: Record | LeaseError, sent: float
    ) -> LeaseError | None:
        """Handles the result of a lease's own renewal, and returns its error."""
        own = grant.record
        if isinstance(result, LeaseError):
            if result.reason == "LEASE_LOST":
                grant.lose(result)
            return result
        if (result.key, result.owner, result.epoch) != (own.key, own.owner, own.epoch):
            return LeaseError("OUTCOME_UNKNOWN", "the response is for a different grant")

        grant.extend(self._timing.deadline(sent, result.remaining))
        grant.renewed(sent)
        grant.forgotten_at_epoch = max(grant.forgotten_at_epoch, result.forgotten_at_epoch)
        return None


def confirms_attachment(result: Record | LeaseError, session: Session) -> bool:
    return not session.dropped and isinstance(result, Record) and result.session == session.id

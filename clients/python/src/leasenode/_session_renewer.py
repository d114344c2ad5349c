"""Opens a session, renews it, and replaces it when it is lost.

Renewing a session extends all the leases that are attached to it. The cluster can "detach" a lease,
for example to evict it. The lease is then "standalone", and needs renewals of its own.

The response to a session's renewal lists the leases that were detached, one page at a time. If
there are more pages, further renewals fetch them.

Times, such as `at` (the present) and `began` (the start of a request), are readings of now(). The
"interval" is the time between two renewals, normally a third of the TTL.
"""

import math

from ._batches import release_item
from ._budget import not_sent
from ._clock import now
from ._errors import UNSERVED, LeaseError
from ._records import JSON, parse_session
from ._renewals import Renewals
from ._request import Request, Response
from ._retry import Throttle
from ._session import Session
from ._standalone_renewer import StandaloneRenewer
from ._timing import Timing
from ._transport import Transport

NO_SESSION_WARNING_INTERVAL = 600.0


class SessionRenewer:
    """Maintains at most one session. Leases that leave it return to the StandaloneRenewer."""

    def __init__(
        self,
        transport: Transport,
        *,
        owner: str,
        timing: Timing,
        renewals: Renewals,
        standalone: StandaloneRenewer,
    ) -> None:
        self.current: Session | None = None
        self._transport = transport
        self._owner = owner
        self._timing = timing
        self._renewals = renewals  # times the requests, and runs them in the background
        self._standalone = standalone
        self._opening = False
        self._open_not_before = -math.inf
        self._warn_standalone = Throttle(transport.runtime.warn, NO_SESSION_WARNING_INTERVAL)

    # Opening.

    def open_due_at(self, held_since: float) -> float:
        """Returns when to open a session for a lease that is held since then, or math.inf.

        That is after an eighth of the interval. A lock that is released sooner needs no session,
        and there is still time to open one before the first renewal.
        """
        if self.current or self._opening:
            return math.inf
        return max(self._open_not_before, held_since + self._timing.interval / 8)

    def start_opening(self, at: float) -> None:
        self._opening = True
        self._renewals.start(self._open_session(at), items=[], at=at)  # it renews no items

    def reset_opening(self) -> None:
        """Forgets earlier attempts to open a session. The caller cancels any that still runs."""
        self._opening = False
        self._open_not_before = -math.inf

    async def _open_session(self, began: float) -> None:
        """Opens a session. There is at most one attempt per interval."""
        body = {"owner": self._owner, "ttl_ms": round(self._timing.ttl * 1000)}
        is_first = self._open_not_before == -math.inf
        cause = None if is_first else not_sent()
        request = Request("open-session", body, parse=parse_session, cause=cause)
        try:
            response = await self._renewals.call(request)
            self.current = Session(response, self._timing)
        except LeaseError as error:
            if error.reason not in UNSERVED:  # the cluster has responded with a rejection
                self._warn_standalone(
                    f"cannot open a session, so each lease is renewed separately: {error}"
                )
        self._opening = False
        self._open_not_before = began + self._timing.interval

    # Renewing.

    def renewal_due_at(self) -> float:
        """Returns when to renew the session, or math.inf if no lease needs it."""
        if self.current and self.current.members:  # the leases that are, or may be, attached
            return self._renewals.due_at(self.current)
        return math.inf

    def renew_if_due(self, at: float) -> None:
        if self.current and at >= self.renewal_due_at():
            self._start_renewal(self.current, at)

    def _start_renewal(self, session: Session, at: float) -> None:
        cause = self._renewals.cause([session], at)
        self._renewals.start(self._renew_session(session, at, cause), [session], at)

    async def _renew_session(
        self, session: Session, began: float, cause: LeaseError | None
    ) -> None:
        """Renews the session.

        The request also repeats the releases that the cluster has not confirmed. If a release was
        lost, the session would otherwise keep extending the released lease.
        """
        releases, remaining_releases = session.releases.next_batch()
        body: JSON = {
            "session": str(session.id),
            "owner": self._owner,
            "acknowledged": str(session.detachments.processed),  # only later ones are listed
            "releases": [release_item(grant) for grant in releases],
        }
        # `lingers` means that the leader may delay the request, to share a log entry with others.
        request = Request(
            "renew-session", body, parse=parse_session, renewal=True, lingers=True, cause=cause
        )
        try:
            response = await self._renewals.call(request)
        except LeaseError as error:
            if not session.dropped:
                self._on_failed(session, error, began)
            return
        if session.dropped:
            return

        session.releases.confirm(releases)
        self._on_renewed(session, response, began)
        if remaining_releases:  # they did not fit into this request, so renew again now
            session.retry_at = now()

    def _on_failed(self, session: Session, error: LeaseError, began: float) -> None:
        if error.reason == "SESSION_LOST":
            self.drop()
        elif session.members:
            any_lease = next(session.grants())  # the warning names its key
            self._renewals.plan_retry(session, affected=any_lease, error=error, began=began)

    def _on_renewed(self, session: Session, response: Response, began: float) -> None:
        """Applies a response, which lists one page of the leases that the cluster has detached."""
        processed_before = session.detachments.processed
        if session.detachments.has_gap_before(response.session):
            # Some detachments were missed, so it is unknown which leases are still attached.
            self.drop()
            return

        detached = session.apply(response)
        for grant in detached:
            self._standalone.add(grant)
        if not session.detachments.caught_up:
            made_progress = session.detachments.processed > processed_before
            self._fetch_next_page(session, began, immediately=made_progress)

    def _fetch_next_page(self, session: Session, began: float, *, immediately: bool) -> None:
        """Renews the session again, to get more of its detachments."""
        if immediately:
            self._start_renewal(session, now())
        elif session.is_newest_renewal(began):  # otherwise a newer renewal has been sent already
            session.retry_at = now() + self._timing.retry_delay

    # Dropping.

    def drop_if_obsolete(self) -> None:
        if self.current and self._is_obsolete(self.current):
            self.drop()

    def _is_obsolete(self, session: Session) -> bool:
        """Reports whether the session is of no further use."""
        cluster = session.pin  # what the client knows about the session's cluster
        cluster_lost_state = cluster.rollback
        cluster_was_replaced = cluster is not self._transport.identity.pin
        if cluster_lost_state or cluster_was_replaced or self._transport.runtime.closed:
            return True
        expired_by_local_clock = session.lapsed
        return expired_by_local_clock and not session.members

    def drop(self) -> None:
        """Gives up the session, which makes all its leases standalone and due for a renewal."""
        at = now()
        if self.current:
            self.current.dropped = True
            for grant in self.current.grants():
                grant.detach(at)
                self._standalone.add(grant)
        self.current = None

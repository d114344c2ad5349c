"""The state of one lease, and the rule that decides whether it is held.

A lease is held until its deadline, which each renewal raises. Otherwise it is "fenced", and its
"fence" is the FencedError that says why. The "work" is the application code that runs under the
lease. All times are readings of now(). For example:

     0 s   The lease is granted, with a deadline of 8 s.
     8 s   No renewal has succeeded. The lease is fenced as EXPIRED, and the work must stop.
     9 s   A late renewal succeeds. The lease "resumes", and new work can start.
    12 s   The application releases the lease. It is fenced as RELEASED, which is permanent.
"""

import math

from ._clock import now
from ._errors import EvictedError, FencedError, LeaseError
from ._flag import Flag
from ._records import JSON
from ._renewable import Renewable
from ._request import Response
from ._runtime import Runtime
from ._timing import Timing

# The reasons for a fence. A renewal can resume an EXPIRED lease. The others are permanent.
EXPIRED = "lease_expired_locally"
LOST = "lease_lost"
RELEASED = "lease_released"
CLOSED = "holder_closed"

Cause = tuple[str, str]  # one of these reasons, and an explanation

CLOCK_DRIFT = 1.01  # this machine's clock may run 1% faster than the cluster's


class Stop(Flag):
    """Signals the work to stop."""

    fence: FencedError | None = None  # the first fence signaled

    @property
    def shutdown_only(self) -> bool:
        """Whether the signal came from a shutdown, and no fence has followed."""
        return self.done and self.fence is None

    def signal(self, fence: FencedError | None) -> None:
        self.fence = self.fence or fence
        self.set()


class RenewalOrder:
    """Numbers a lease's renewals, to recognize an outdated response. For example:

    1. Renewal 1 attaches the lease to the session, but its response is delayed.
    2. The cluster "detaches" the lease: it removes it from the session, and the client learns that.
    3. The response to renewal 1 arrives, and says "attached". That is no longer true.
    """

    def __init__(self) -> None:
        self._latest = 0
        self._latest_at_detachment = 0

    def next_number(self) -> int:
        self._latest += 1
        return self._latest

    def note_detachment(self) -> None:
        self._latest_at_detachment = self._latest

    def predates_detachment(self, number: int) -> bool:
        return number <= self._latest_at_detachment


class Grant(Renewable):
    """The state behind a Lease.

    Any thread may use .deadline, fence(), keep_for() and end(). Only the client's loop changes the
    rest.
    """

    def __init__(
        self, runtime: Runtime, response: Response, timing: Timing, at_least: float
    ) -> None:
        super().__init__(response.sent, timing.deadline(response.sent, response.record.remaining))
        self.record = response.record
        self.forgotten_at_epoch = self.record.forgotten_at_epoch
        self.pin = response.pin  # the cluster that granted the lease
        self._runtime = runtime

        # The session that extends the lease, while the lease is known to be attached to it.
        self.session: Renewable | None = None
        self.renewal_order = RenewalOrder()

        # Tells the work to stop. It is replaced when the lease resumes.
        self.stop = Stop()
        # The error for the latest missed deadline. It remains after the lease has resumed.
        self.last_expiry: FencedError | None = None
        self._end_cause: Cause | None = None  # set once the lease is fenced permanently
        self._endings: list[Grant] = []  # see report_end_to

        # The at_least option keeps others from acquiring the key for that many seconds, even if the
        # lease is released sooner. This is when those seconds end. keep_for can make it later.
        self.keep_until = now() + at_least * CLOCK_DRIFT
        # Every release leaves the key taken for this many seconds, in which its work must stop.
        self.min_keep = 0.0
        self.nothing_to_release = False  # for example, because a release has succeeded
        self.ended_by_cluster = False  # if so, the key may have another owner

    @property
    def name(self) -> JSON:
        """The fields that identify the lease in a request."""
        return {"key": self.record.key, "owner": self.record.owner, "epoch": str(self.record.epoch)}

    @property
    def released(self) -> bool:
        return self._end_cause is not None and self._end_cause[0] == RELEASED

    @property
    def deadline(self) -> float:
        """The lease's own deadline or that of its session, whichever is later."""
        # There is no lock. Between the next two lines, the client's loop can detach the lease and
        # then extend the session. That extra time is not for this lease, so check for a change.
        session = self.session
        session_deadline = session.own_deadline if session else -math.inf
        if self.session is not session:
            return self.own_deadline
        return max(session_deadline, self.own_deadline)

    def extend(self, deadline: float) -> None:
        """Raises the deadline, which can resume an expired lease."""
        fence = self.fence()
        if fence:
            self.signal()  # the renewer may not have noticed the fence yet
            resumes = fence.fence_reason == EXPIRED and now() < deadline
            if resumes:
                self.stop = Stop()  # a new, unset signal for later work
        self.own_deadline = max(self.own_deadline, deadline)

    def attach(self, session: Renewable) -> None:
        """Lets the session's renewals extend the lease."""
        self.extend(session.own_deadline)
        self.session = session

    def detach(self, at: float) -> None:
        """Leaves the session, but keeps the current deadline. A renewal becomes due at `at`."""
        self.own_deadline = self.deadline
        self.session = None
        self.renewal_order.note_detachment()
        self.require_renewal(at)

    def keep_for(self, seconds: float) -> None:
        """Keeps any other work from getting the key for that long, even after a release."""
        self.keep_until = max(self.keep_until, now() + seconds * CLOCK_DRIFT)

    def report_end_to(self, endings: list["Grant"]) -> None:
        """Makes end() append the lease to endings.

        The renewer thus finds the leases that have ended without checking all of its leases.
        """
        self._endings = endings

    def end(self, reason: str, detail: str) -> None:
        """Fences the lease permanently."""
        if not self._end_cause:
            self._end_cause = reason, detail
            # Do not use append(). Python can run a signal handler around a call, but not around +=.
            # If the handler raised, the lease would be ended, but missing from the list.
            self._endings += [self]

    def lose(self, rejection: LeaseError) -> None:
        """Fences the lease permanently after LEASE_LOST."""
        # Usually the key is now free, or has another owner. But an eviction only rejects renewals:
        # this lease still occupies the key until it is released or expires.
        blocks_key = isinstance(rejection, EvictedError) and rejection.epoch == self.record.epoch
        if not blocks_key:
            self.ended_by_cluster = True
        self.end(LOST, str(rejection))

    def signal(self) -> None:
        """Tells the work to stop."""
        self.stop.signal(self.fence())

    def fence(self) -> FencedError | None:
        """Returns why the lease is not held now, or None. It reads the clock and takes no lock.

        A missed deadline is also recorded in last_expiry, so that a renewal cannot hide it.
        """
        cause = self._fence_cause()
        if not cause:
            return None
        reason, detail = cause
        fence = FencedError(
            reason, f"{self.record.key!r} is not held at epoch {self.record.epoch}: {detail}"
        )
        if reason == EXPIRED:
            self.last_expiry = fence
        return fence

    def _fence_cause(self) -> Cause | None:
        if self._runtime.forked:
            return CLOSED, "it belongs to the parent process"
        if self._end_cause:
            return self._end_cause
        if self.pin.rollback:
            return LOST, self.pin.rollback
        if self._runtime.closed:
            return CLOSED, "the client is closed"
        if now() >= self.deadline:
            return EXPIRED, "it was not renewed in time"
        return None

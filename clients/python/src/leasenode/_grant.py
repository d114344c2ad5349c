"""The state of one lease, and the rule that decides whether it is held.

A lease that is not held is "fenced", and its "fence" is the FencedError that says why. All times
are readings of _clock.now.

The deadline is a safety margin before the cluster may expire the lease. With a TTL of 10 s and a
margin of 2 s, a successful renewal that was sent at 100 s sets the deadline to 108 s.

A renewal can also "attach" the lease to a session, whose renewals then extend all its leases at
once. The cluster can "detach" a lease again, for example to evict it.

_core creates and releases each Grant, and _renewer and _session update it. They run on the
"client's loop", a background thread. The "work" is the application code that runs under the lease.
"""

import math
from dataclasses import dataclass

from ._clock import now
from ._errors import EvictedError, FencedError, LeaseError, require
from ._host import Flag
from ._records import JSON
from ._runtime import Runtime
from ._transport import Response

# The reasons for a fence. A renewal can resume an EXPIRED lease. The others are permanent.
EXPIRED = "lease_expired_locally"
LOST = "lease_lost"
RELEASED = "lease_released"
CLOSED = "holder_closed"

CLOCK_DRIFT = 1.01  # this machine's clock may run 1% faster than the cluster's
MAX_TTL = 86400.0
MIN_RETRY_DELAY = 0.02
MAX_RETRY_DELAY = 1.0


@dataclass(frozen=True, kw_only=True)
class Timing:
    """The durations of a lease. See "Renewals" in docs/internals/client-retries.md."""

    ttl: float
    margin: float
    manual: bool = False  # only the application renews

    def __post_init__(self) -> None:
        require(0.1 <= self.ttl <= MAX_TTL, "ttl", f"from 0.1 to {MAX_TTL:.0f} seconds")
        require(0 < self.margin < self.ttl, "margin", "positive and less than the ttl")

    @property
    def window(self) -> float:
        """How long the work may continue after a successful renewal was sent."""
        return self.ttl - self.margin

    @property
    def interval(self) -> float:
        """The time between renewals."""
        return min(self.ttl / 3, self.window / 2)

    @property
    def retry_delay(self) -> float:
        """The time from a failed renewal to the next."""
        return max(MIN_RETRY_DELAY, min(MAX_RETRY_DELAY, self.interval / 8))

    def deadline(self, sent: float, remaining: float) -> float:
        """Returns when the work must stop, given a request's send time and the time it gained."""
        return sent + min(remaining, self.ttl) - self.margin


class Stop(Flag):
    """Signals the work to stop."""

    fence: FencedError | None = None  # the first fence signaled; None for a mere shutdown

    def signal(self, fence: FencedError | None) -> None:
        self.fence = self.fence or fence
        self.set()


class Renewable:
    """What a lease and a session have in common: a deadline, and renewals that extend it."""

    def __init__(self, sent: float, deadline: float) -> None:
        # The deadline, without any time that a lease's current session adds.
        self.own_deadline = deadline
        # When the newest renewal began. Renewals overlap, and only the newest schedules another.
        self.renewal_began = sent
        # When to send another renewal, if the newest is still open or has failed.
        self.retry_at: float | None = None
        # Whether the cluster rejected the newest renewal with an error other than a loss, such as a
        # missing permission. A caller then stops waiting for the lease to resume.
        self.rejected = False

    def renewed(self, sent: float) -> None:
        """Records the success of the renewal that was sent at that time."""
        self.rejected = False
        if sent >= self.renewal_began:
            self.retry_at = None


class Grant(Renewable):
    """The state behind a Lease.

    Any thread may use .deadline, fence() and end(). Only the client's loop changes the rest.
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
        # Automatic renewals are numbered from 1. This is the latest number.
        self.renewals = 0
        # The value of self.renewals at the latest detachment. A late response to a renewal up to
        # this number may say "attached" although that is no longer true, so Session.attach ignores
        # it.
        self.detached_after = 0

        # Tells the work to stop. It is replaced when the lease resumes.
        self.stop = Stop()
        # The fence of the latest missed deadline. _lease compares it before and after the work, to
        # notice a gap in ownership even if the lease has resumed.
        self.expiry: FencedError | None = None
        # The reason and the explanation of a permanent fence.
        self._final_fence: tuple[str, str] | None = None
        # The lease adds itself to this list when it ends. The renewer puts its own list here, so
        # that it need not check each of its leases.
        self.endings: list[Grant] = []

        # A release leaves the key taken until this time, to honor the caller's at_least option.
        self.keep_until = now() + at_least * CLOCK_DRIFT
        # Whether there is nothing left to release.
        self.settled = False
        # Whether the cluster has ended the lease, so that the key may have another owner.
        self.vacated = False

    @property
    def name(self) -> JSON:
        """The fields that identify the lease in a request."""
        return {"key": self.record.key, "owner": self.record.owner, "epoch": str(self.record.epoch)}

    @property
    def released(self) -> bool:
        return self._final_fence is not None and self._final_fence[0] == RELEASED

    @property
    def deadline(self) -> float:
        """The lease's own deadline or that of its session, whichever is later."""
        # There is no lock, so read self.session twice to detect a change by another thread.
        session = self.session
        session_deadline = session.own_deadline if session else -math.inf
        if self.session is not session:
            # The client's loop has just detached the lease. It may also have extended the session,
            # with time that does not apply to this lease.
            return self.own_deadline
        return max(session_deadline, self.own_deadline)

    def extend(self, deadline: float) -> None:
        """Raises the deadline, which can resume an expired lease."""
        if fence := self.fence():
            # The work must learn of the gap in ownership, even if the renewer's timer is late.
            self.signal()
            if fence.fence_reason == EXPIRED and now() < deadline:
                self.stop = Stop()
        self.own_deadline = max(self.own_deadline, deadline)

    def detach(self, at: float) -> None:
        """Leaves the session, but keeps the current deadline. A renewal becomes due at `at`."""
        self.own_deadline = self.deadline
        self.session = None
        self.detached_after = self.renewals
        self.retry_at = self.renewal_began = at

    def end(self, reason: str, detail: str) -> None:
        """Fences the lease permanently."""
        if not self._final_fence:
            self._final_fence = reason, detail
            # A signal handler that raised here would leave the lease ended, but not listed. Python
            # can run a handler around a call such as append, but not around +=.
            self.endings += [self]

    def lose(self, rejection: LeaseError) -> None:
        """Fences the lease permanently after LEASE_LOST."""
        # An evicted lease blocks its key until it is released or expires.
        blocks_key = isinstance(rejection, EvictedError) and rejection.epoch == self.record.epoch
        if not blocks_key:
            self.vacated = True
        self.end(LOST, str(rejection))

    def signal(self) -> None:
        """Tells the work to stop."""
        self.stop.signal(self.fence())

    def fence(self) -> FencedError | None:
        """Returns why the lease is not held now, or None. It reads the clock and takes no lock.

        A missed deadline is also recorded in expiry, so that a later renewal does not hide it.
        """
        if self._runtime.forked:
            reason, detail = CLOSED, "it belongs to the parent process"
        elif self._final_fence:
            reason, detail = self._final_fence
        elif self.pin.rollback:
            reason, detail = LOST, self.pin.rollback
        elif self._runtime.closed:
            reason, detail = CLOSED, "the client is closed"
        elif now() >= self.deadline:
            reason, detail = EXPIRED, "it was not renewed in time"
        else:
            return None

        fence = FencedError(
            reason, f"{self.record.key!r} is not held at epoch {self.record.epoch}: {detail}"
        )
        if reason == EXPIRED:
            self.expiry = fence
        return fence

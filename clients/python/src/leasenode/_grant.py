import math
from dataclasses import dataclass

from ._clock import now
from ._errors import EvictedError, FencedError, LeaseError, require
from ._host import Flag
from ._records import JSON
from ._runtime import Runtime
from ._transport import Response

EXPIRED = "lease_expired_locally"
LOST = "lease_lost"
RELEASED = "lease_released"
CLOSED = "holder_closed"

CLOCK_DRIFT = 1.01
MAX_TTL = 86400.0


@dataclass(frozen=True, kw_only=True)
class Timing:
    """See "Renewals" in docs/reference/write-a-client.md."""

    ttl: float
    margin: float
    manual: bool = False  # only the application renews

    def __post_init__(self) -> None:
        require(0.1 <= self.ttl <= MAX_TTL, "ttl", f"from 0.1 to {MAX_TTL:.0f} seconds")
        require(0 < self.margin < self.ttl, "margin", "positive and less than the ttl")

    @property
    def window(self) -> float:
        return self.ttl - self.margin

    @property
    def interval(self) -> float:
        return min(self.ttl / 3, self.window / 2)

    @property
    def retry_delay(self) -> float:
        return max(0.02, min(1, self.interval / 8))

    def deadline(self, sent: float, remaining: float) -> float:
        return sent + min(remaining, self.ttl) - self.margin


class Stop(Flag):
    """Signals the work to stop."""

    fence: FencedError | None = None  # the first one; a shutdown alone sets none

    def signal(self, fence: FencedError | None) -> None:
        self.fence = self.fence or fence
        self.set()


class Renewable:
    """A lease or a session."""

    def __init__(self, sent: float, deadline: float) -> None:
        self.own_deadline = deadline
        self.renewal_began = sent  # of the newest renewal; only its outcome schedules another
        self.retry_at: float | None = None  # set while that renewal is open or has failed
        self.rejected = False  # the cluster rejected it, but did not report a loss

    def renewed(self, sent: float) -> None:
        self.rejected = False
        if sent >= self.renewal_began:
            self.retry_at = None


class Grant(Renewable):
    """The state of a lease. Any thread may use deadline, fence and end; only the client's loop changes the rest."""

    def __init__(
        self, runtime: Runtime, response: Response, timing: Timing, at_least: float
    ) -> None:
        super().__init__(response.sent, timing.deadline(response.sent, response.record.remaining))
        self.record = response.record
        self.forgotten_at_epoch = self.record.forgotten_at_epoch
        self.session: Renewable | None = None  # set while the lease is known to be attached
        self.renewals = 0  # the number of the latest automatic renewal
        self.detached_after = (
            0  # renewals up to this number may predate a detachment, so they prove no attachment
        )
        self.endings: list[
            Grant
        ] = []  # shared with the renewer, which does not poll attached leases
        self.keep_until = now() + at_least * CLOCK_DRIFT  # a release takes effect no earlier
        self.expiry: FencedError | None = (
            None  # the latest missed deadline that any thread has seen
        )
        self.settled = False  # there is nothing left to release
        self.vacated = False  # the cluster has ended the lease, so the key may have another owner
        self.stop = Stop()  # replaced when the lease resumes
        self.pin = response.pin
        self._runtime = runtime
        self._ended: tuple[str, str] | None = None

    @property
    def name(self) -> JSON:
        return {"key": self.record.key, "owner": self.record.owner, "epoch": str(self.record.epoch)}

    @property
    def released(self) -> bool:
        return self._ended is not None and self._ended[0] == RELEASED

    @property
    def deadline(self) -> float:
        session = self.session
        shared = session.own_deadline if session else -math.inf
        # Meanwhile, the loop may have detached the lease and extended the session.
        return max(shared, self.own_deadline) if self.session is session else self.own_deadline

    def extend(self, deadline: float) -> None:
        if fence := self.fence():
            self.signal()  # the timer may be late
            if fence.fence_reason == EXPIRED and now() < deadline:
                self.stop = Stop()
        self.own_deadline = max(self.own_deadline, deadline)

    def detach(self, at: float) -> None:
        """Keeps the time that the session has granted so far, and makes a renewal due at that time."""
        self.own_deadline = self.deadline
        self.session, self.detached_after = None, self.renewals
        self.retry_at = self.renewal_began = at

    def end(self, reason: str, detail: str) -> None:
        """Fences the lease permanently."""
        if not self._ended:
            self._ended = reason, detail
            self.endings += [self]  # not a call, around which a signal handler could run

    def lose(self, rejection: LeaseError) -> None:
        self.vacated |= not (
            isinstance(rejection, EvictedError) and rejection.epoch == self.record.epoch
        )
        self.end(LOST, str(rejection))

    def signal(self) -> None:
        self.stop.signal(self.fence())

    def fence(self) -> FencedError | None:
        """Returns why the lease is not held now. It reads the clock and takes no lock."""
        if self._runtime.forked:
            reason, detail = CLOSED, "it belongs to the parent process"
        elif self._ended:
            reason, detail = self._ended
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

"""The holder's view of a session. It does no I/O, and only the client's loop changes it."""

from ._clock import now
from ._grant import Grant, Renewable, Timing
from ._transport import Response


class Session(Renewable):
    def __init__(self, opened: Response, timing: Timing) -> None:
        super().__init__(opened.sent, timing.deadline(opened.sent, opened.session.remaining))
        self.id, self.pin = opened.session.id, opened.pin
        self.processed = 0  # detachments
        # The leases that are or may be attached, with the value of processed after their latest detachment.
        self.members: dict[Grant, int] = {}
        self.given_up: dict[Grant, None] = {}  # former members; renewals carry their releases, in this order
        self._timing = timing

    @property
    def lapsed(self) -> bool:
        """Whether it has probably expired. It has not if an outage has stopped the cluster clock."""
        return now() >= self.own_deadline + self._timing.margin

    def enroll(self, grant: Grant) -> None:
        """Call it before sending a renewal that names the session."""
        self.members.setdefault(grant, 0)
        grant.session_id = self.id

    def attach(self, grant: Grant, processed: int) -> bool:
        """Accepts an attachment, unless the key was reported since its request began, when processed was read."""
        if grant not in self.members or self.members[grant] > processed:
            return False
        grant.extend(self.own_deadline)
        grant.session = self
        return True

    def remove(self, grant: Grant) -> None:
        if self.members.pop(grant, None) is not None and grant.released:
            self.given_up[grant] = None

    def apply(self, renewal: Response) -> list[Grant]:
        """Detaches and returns the leases that the renewal did not extend, and only then extends the others."""
        result, detached = renewal.session, []
        if (new := result.detachments - self.processed) > 0:
            self.processed, keys = result.detachments, set(result.detached[-new:])
            detached = [grant for grant in self.members if new > len(result.detached) or grant.record.key in keys]
        at = now()
        for grant in detached:
            self.members[grant] = self.processed
            grant.detach(at)
        deadline = max(self.own_deadline, self._timing.deadline(renewal.sent, result.remaining))
        if now() >= self.own_deadline:  # some may be fenced
            for grant in self.members:
                if grant.session:
                    grant.extend(deadline)
        self.own_deadline = deadline
        self.renewed(renewal.sent)
        return detached

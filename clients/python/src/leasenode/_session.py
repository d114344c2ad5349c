"""The holder's view of a session. It does no I/O, and only the client's loop changes it."""

import itertools
from collections.abc import Iterator
from typing import NamedTuple

from ._clock import now
from ._grant import Grant, Renewable, Timing
from ._transport import Response


class Extension(NamedTuple):
    """A deadline that applies once that many detachments are processed."""

    detachments: int
    deadline: float


class Session(Renewable):
    """Follows the holder of docs/spec/session.pml."""

    def __init__(self, opened: Response, timing: Timing) -> None:
        super().__init__(opened.sent, timing.deadline(opened.sent, opened.session.remaining))
        self.id, self.pin = opened.session.id, opened.pin
        self.processed = 0  # detachments. Invariant: it includes those of every renewal that has raised the deadline
        self.deferred: Extension | None = (
            None  # the oldest is retained, so that new detachments cannot postpone it
        )
        # The leases that are or may be attached, by key. A fenced lease can share its key with a later grant.
        self.members: dict[str, list[Grant]] = {}
        self.given_up: dict[
            Grant, None
        ] = {}  # former members; renewals carry their releases, in this order
        self._timing = timing

    @property
    def lapsed(self) -> bool:
        """Whether it has probably expired. It has not if an outage has stopped the cluster clock."""
        return now() >= self.own_deadline + self._timing.margin

    def grants(self) -> Iterator[Grant]:
        return itertools.chain.from_iterable(self.members.values())

    def enroll(self, grant: Grant) -> None:
        """Call it before sending a renewal that names the session."""
        if grant not in (grants := self.members.setdefault(grant.record.key, [])):
            grants.append(grant)

    def attach(self, grant: Grant, renewal: int) -> bool:
        """Accepts the attachment by a renewal, unless a detachment of the key was processed after it was sent."""
        if grant not in self.members.get(grant.record.key, ()) or renewal <= grant.detached_after:
            return False
        grant.extend(self.own_deadline)
        grant.session = self
        return True

    def remove(self, grant: Grant) -> None:
        if grant in (grants := self.members.get(grant.record.key, [])):
            grants.remove(grant)
            grant.detach(now())  # no later detachment would reach it
            if not grants:
                del self.members[grant.record.key]
            if grant.released:
                self.given_up[grant] = None

    def apply(self, renewal: Response) -> list[Grant]:
        """Detaches and returns the leases that are new in the page, and only then extends the others.

        The page must not begin after the processed detachments.
        """
        result, at = renewal.session, now()
        keys = result.detached[self.processed - result.acknowledged :]
        detached = [grant for key in keys for grant in self.members.get(key, ())]
        for grant in detached:
            grant.detach(at)
        self.processed += len(keys)
        if self.deferred and self.deferred.detachments <= self.processed:
            self._extend(self.deferred.deadline)
            self.deferred = None
        deadline = self._timing.deadline(renewal.sent, result.remaining)
        if result.detachments <= self.processed:
            self._extend(deadline)
        elif not self.deferred:
            self.deferred = Extension(result.detachments, deadline)
        self.rejected = False
        if not self.deferred:
            self.renewed(renewal.sent)
        return detached

    def _extend(self, deadline: float) -> None:
        if deadline <= self.own_deadline:
            return
        if now() >= self.own_deadline:  # some may be fenced
            for grant in self.grants():
                if grant.session:
                    grant.extend(deadline)
        self.own_deadline = deadline

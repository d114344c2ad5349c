"""The holder's view of a session. It does no I/O, and only the client's loop changes it."""

import itertools
from collections.abc import Iterator

from ._batches import batches
from ._clock import now
from ._detachments import DetachmentCursor
from ._grant import Grant
from ._renewable import Renewable
from ._request import Response
from ._timing import Timing


class PendingReleases:
    """The releases that the cluster has not confirmed yet.

    If the release of an attached lease were lost, the session would keep extending that lease. So
    the session's renewals carry the release again until it is confirmed.
    """

    def __init__(self) -> None:
        self._grants: dict[Grant, None] = {}  # an ordered set

    def add(self, grant: Grant) -> None:
        self._grants[grant] = None

    def next_batch(self) -> tuple[list[Grant], list[Grant]]:
        """Returns the releases for the next renewal, and those that must wait."""
        pending = [grant for grant in self._grants if not grant.settled]
        batch: list[Grant] = next(batches(pending), [])
        rest = pending[len(batch) :]
        # Move the batch to the back, so that the rest go next even if its response is lost.
        self._grants = dict.fromkeys(rest + batch)
        return batch, rest

    def confirm(self, batch: list[Grant]) -> None:
        for grant in batch:
            self._grants.pop(grant, None)


class Session(Renewable):
    """A session, whose renewal extends all the leases that are attached to it.

    A lease can leave the session at any time, for example when it is evicted. The cluster numbers
    these "detachments", and each renewal returns a page of their keys. A renewal does not extend a
    detached lease, so the session's deadline is raised only after all reported detachments have
    been processed.

    A lease becomes a "member" with enroll(), before the request that attaches it is sent. It shares
    the session's deadline only after attach(), when that request has succeeded.

    docs/reference/write-a-client.md has examples, and docs/spec/session.pml a model.
    """

    def __init__(self, opened: Response, timing: Timing) -> None:
        super().__init__(opened.sent, timing.deadline(opened.sent, opened.session.remaining))
        self.id = opened.session.id
        self.pin = opened.pin  # the cluster that opened the session
        self._timing = timing

        self.dropped = False  # the holder has stopped using it, and ignores late responses
        # Counts the processed detachments, and withholds a new deadline while any is missing.
        self.detachments = DetachmentCursor()
        # The leases that are or may be attached, by key. A key can have several, because a fenced
        # lease can share it with a later grant.
        self.members: dict[str, list[Grant]] = {}
        self.releases = PendingReleases()

    @property
    def lapsed(self) -> bool:
        """Whether the session has expired by the local clock. The cluster's may have paused."""
        return now() >= self.own_deadline + self._timing.margin

    def grants(self) -> Iterator[Grant]:
        return itertools.chain.from_iterable(self.members.values())

    def enroll(self, grant: Grant) -> None:
        """Makes a lease a member. Call it before sending a renewal that may attach the lease."""
        grants = self.members.setdefault(grant.record.key, [])
        if grant not in grants:
            grants.append(grant)

    def attach(self, grant: Grant, renewal_number: int) -> bool:
        """Records that the renewal with this number has attached a lease, unless that is outdated.

        Reports whether the session now extends the lease.
        """
        if grant not in self.members.get(grant.record.key, ()):
            return False
        if grant.renewal_order.predates_detachment(renewal_number):
            return False
        grant.attach(self)
        return True

    def remove(self, grant: Grant) -> None:
        grants = self.members.get(grant.record.key, [])
        if grant not in grants:
            return
        grants.remove(grant)
        # Only members learn of detachments, so the lease must take no more time from the session.
        grant.detach(now())
        if not grants:
            del self.members[grant.record.key]
        if grant.released:
            self.releases.add(grant)

    def apply(self, renewal: Response) -> list[Grant]:
        """Processes a renewal's detachments, and only then extends the other leases.

        Returns the detached leases. The caller must have checked detachments.has_gap_before().
        """
        page = renewal.session
        at = now()
        keys = self.detachments.advance(page)
        detached = [grant for key in keys for grant in self.members.get(key, ())]
        for grant in detached:
            grant.detach(at)

        offered = self._timing.deadline(renewal.sent, page.remaining)
        usable = self.detachments.offer_deadline(offered, total=page.detachments)
        for deadline in usable:
            self._extend(deadline)

        self.rejected = False
        if self.detachments.caught_up:
            self.renewed(renewal.sent)
        return detached

    def _extend(self, deadline: float) -> None:
        """Raises the deadline, which all attached leases share."""
        if deadline <= self.own_deadline:
            return
        if now() >= self.own_deadline:
            self._resume_attached(deadline)
        self.own_deadline = deadline

    def _resume_attached(self, deadline: float) -> None:
        """After a missed deadline, extends the leases one by one, which tells their work of it."""
        for grant in self.grants():
            if grant.session:
                grant.extend(deadline)

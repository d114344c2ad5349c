"""The holder's view of a session. It does no I/O, and only the client's event loop changes it.

A Grant is the local state of one lease. A "detachment" is the cluster's notice that a lease has
left the session. Times are readings of now().
"""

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
        pending = [grant for grant in self._grants if not grant.nothing_to_release]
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

    A lease goes through these steps:

        enroll()   It becomes a "member", before the request that attaches it is sent.
        attach()   That request has succeeded. The lease now shares the session's deadline.
        apply()    A renewal of the session reports that the cluster has detached the lease, for
                   example because it was evicted. It no longer shares the deadline.
        remove()   The holder is done with it.

    The order in apply() matters for safety. If the deadline were raised before a detachment is
    processed, the holder would count on a lease that the cluster has not extended.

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
        # The leases that are or may be attached, by key. A key can have several: an old lease that
        # is fenced, and a later one.
        self.members: dict[str, list[Grant]] = {}
        self.releases = PendingReleases()

    @property
    def lapsed(self) -> bool:
        """Whether the session has expired by the local clock, which is a margin after its deadline.

        The session may still be active in the cluster, whose clock pauses while there is no leader.
        """
        return now() >= self.own_deadline + self._timing.margin

    def grants(self) -> Iterator[Grant]:
        return itertools.chain.from_iterable(self.members.values())

    def enroll(self, grant: Grant) -> None:
        """Makes a lease a member. Call it before sending a renewal that may attach the lease."""
        grants = self.members.setdefault(grant.record.key, [])
        if grant not in grants:
            grants.append(grant)

    def attach(self, grant: Grant, renewal_number: int) -> bool:
        """Records that the renewal with this number has attached a lease.

        A lease numbers its renewals, because a response can be outdated. This does nothing and
        returns False if the lease is no longer a member, or was detached after that renewal was
        sent.
        """
        if grant not in self.members.get(grant.record.key, ()):
            return False
        if grant.renewal_order.predates_detachment(renewal_number):
            return False
        grant.attach(self)
        return True

    def remove(self, grant: Grant) -> None:
        """Ends a lease's membership. If it was released, later renewals repeat the release."""
        grants = self.members.get(grant.record.key, [])
        if grant not in grants:
            return
        grants.remove(grant)
        # The lease would no longer learn of a detachment, so it must stop sharing the deadline.
        grant.detach(now())
        if not grants:
            del self.members[grant.record.key]
        if grant.released:
            self.releases.add(grant)

    def apply(self, renewal: Response) -> list[Grant]:
        """Processes a renewal's detachments, and only then extends the other leases.

        Returns the detached leases. The caller must have checked with detachments.has_gap_before()
        that no detachment was missed.
        """
        detached = self._detach_listed(renewal)
        self._extend_as_far_as_safe(renewal)

        self.rejected = False  # the cluster accepts the session's renewals
        # The renewal counts as complete only when no page of detached keys is left to fetch.
        if self.detachments.caught_up:
            self.renewed(renewal.sent)
        return detached

    def _detach_listed(self, renewal: Response) -> list[Grant]:
        at = now()
        keys = self.detachments.advance(renewal.session)
        detached = [grant for key in keys for grant in self.members.get(key, ())]
        for grant in detached:
            grant.detach(at)
        return detached

    def _extend_as_far_as_safe(self, renewal: Response) -> None:
        """Raises the deadline, but only for renewals whose detachments have all been processed.

        A response lists only one page of the detached keys. If it counts 7 detachments but lists
        them only up to number 6, its deadline is withheld until a later response lists number 7.
        So a response can unblock an earlier renewal's deadline, as well as its own.
        """
        page = renewal.session
        new_deadline = self._timing.deadline(renewal.sent, page.remaining)
        usable_deadlines = self.detachments.offer_deadline(new_deadline, total=page.detachments)
        for deadline in usable_deadlines:
            self._extend(deadline)

    def _extend(self, deadline: float) -> None:
        """Raises the deadline, which all attached leases share."""
        if deadline <= self.own_deadline:
            return
        if now() >= self.own_deadline:
            self._resume_attached(deadline)
        self.own_deadline = deadline

    def _resume_attached(self, deadline: float) -> None:
        """Resumes the attached leases, which were fenced when the session missed its deadline.

        Suppose that the deadline was at 8 s, and a renewal succeeds at 9 s. Work that has run since
        before 8 s must learn that its lease was not held for a second, and just raising the shared
        deadline could hide that. Grant.extend tells that work to stop, then lets new work start.
        """
        for grant in self.grants():
            if grant.session:
                grant.extend(deadline)

"""The holder's view of a session. It does no I/O, and only the client's loop changes it.

The Renewer sends the requests, and passes their responses to Session. A Grant is the local state of
a lease. own_deadline, which Session inherits, is when the work of its leases must stop.
"""

import itertools
from collections.abc import Iterator
from typing import NamedTuple

from ._clock import now
from ._grant import Grant, Renewable, Timing
from ._transport import Response


class Extension(NamedTuple):
    """A deadline that may be used once Session.processed has reached `detachments`."""

    detachments: int
    deadline: float


class Session(Renewable):
    """A session, whose renewal extends all the leases that are attached to it.

    A lease can leave the session at any time, for example when it is evicted. The cluster numbers
    these "detachments", and each renewal returns a page of their keys. A renewal does not extend a
    detached lease, so its time may be used only after all its detachments have been processed.

    docs/reference/write-a-client.md has examples, and docs/spec/session.pml a model.
    """

    def __init__(self, opened: Response, timing: Timing) -> None:
        super().__init__(opened.sent, timing.deadline(opened.sent, opened.session.remaining))
        self.id = opened.session.id
        self.pin = opened.pin
        self._timing = timing

        # The number of detachments that have been processed.
        # Invariant: it includes those of every renewal that has raised the deadline.
        self.processed = 0
        # The deadline from a renewal whose detachments are not all processed yet. The oldest such
        # renewal is retained, so that a stream of new detachments cannot postpone it forever.
        self.deferred: Extension | None = None
        # The leases that are or may be attached, by key. A key can have several, because a fenced
        # lease can share it with a later grant.
        self.members: dict[str, list[Grant]] = {}
        # Released members, as an ordered set. Renewals repeat their releases, because the session
        # would otherwise keep a key whose release was lost.
        self.given_up: dict[Grant, None] = {}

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

    def attach(self, grant: Grant, renewal: int) -> bool:
        """Records that the renewal with this number has attached a lease, unless that is outdated.

        Reports whether the session now extends the lease.
        """
        if grant not in self.members.get(grant.record.key, ()):
            return False
        if renewal <= grant.detached_after:
            return False  # the lease may have been detached after that renewal
        grant.extend(self.own_deadline)
        grant.session = self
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
            self.given_up[grant] = None

    def apply(self, renewal: Response) -> list[Grant]:
        """Processes a renewal's detachments, and only then extends the other leases.

        Returns the detached leases. The caller must have checked that the renewal's acknowledged
        count does not exceed self.processed.

        For example, 5 detachments are processed, and a response has acknowledged=4, detached=[a, b]
        and detachments=7. Its page holds numbers 5 and 6, so only b is new. Number 7 could be any
        lease, so the new deadline is deferred until a later response has named it.
        """
        result = renewal.session
        at = now()
        already_processed = self.processed - result.acknowledged
        keys = result.detached[already_processed:]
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
        # Attached leases read self.own_deadline, so setting it normally extends them all. But if it
        # has passed, they may be fenced, and only grant.extend() resumes them.
        if now() >= self.own_deadline:
            for grant in self.grants():
                if grant.session:
                    grant.extend(deadline)
        self.own_deadline = deadline

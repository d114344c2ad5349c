"""Reads the list of keys that the cluster has detached from a session, a page per renewal.

A renewal of a session does not extend a lease that has left it, for example by an eviction. So the
holder may use a renewal's new deadline only when it knows all such leases. The cluster numbers
these "detachments" from 1, and the response to each renewal has:

    detachments    how many there have been in all
    acknowledged   how many precede this page
    detached       the keys on this page
"""

from typing import NamedTuple

from ._records import SessionResult


class DeferredDeadline(NamedTuple):
    deadline: float
    total: int  # how many detachments must be processed before it is usable


class DetachmentCursor:
    """Counts the processed detachments, and withholds a renewal's deadline while any is missing.

    For example, 5 detachments are processed, and a response has acknowledged=4, detached=[a, b]
    and detachments=7. So a is number 5, and b is number 6, which is new. Number 7 could be any
    lease, so the new deadline is deferred until a later response has named it.
    """

    def __init__(self) -> None:
        self.processed = 0
        # The oldest deadline that is withheld. If each newer one replaced it, a steady stream of
        # detachments could keep any from becoming usable.
        self._deferred: DeferredDeadline | None = None

    @property
    def caught_up(self) -> bool:
        return self._deferred is None

    def has_gap_before(self, page: SessionResult) -> bool:
        """Reports whether another process has acknowledged detachments that this one never saw."""
        return page.acknowledged > self.processed

    def advance(self, page: SessionResult) -> list[str]:
        """Moves past a page that has no gap before it, and returns its new keys."""
        already_processed = self.processed - page.acknowledged
        keys = page.detached[already_processed:]
        self.processed += len(keys)
        return keys

    def offer_deadline(self, deadline: float, *, total: int) -> list[float]:
        """Takes the deadline of a renewal that reported `total` detachments.

        Returns the deadlines that are now usable: the deferred one, this one, both or neither.
        """
        usable = []
        if self._deferred and self._deferred.total <= self.processed:
            usable.append(self._deferred.deadline)
            self._deferred = None

        if total <= self.processed:
            usable.append(deadline)
        elif not self._deferred:
            self._deferred = DeferredDeadline(deadline, total)
        return usable

"""The progress of the renewals of one lease or session. Times are readings of now()."""


class Renewable:
    """What a lease and a session have in common: a deadline, and renewals that extend it."""

    def __init__(self, sent: float, deadline: float) -> None:
        # When the work must stop. A lease that is attached to a session may go on for longer, until
        # the session's own_deadline.
        self.own_deadline = deadline
        # When the newest renewal began. A slow renewal is repeated while it is still in flight, so
        # there can be several. Only the newest schedules another.
        self.renewal_began = sent
        # When to send another renewal, if the newest is still in flight or has failed.
        self.retry_at: float | None = None
        # Whether the cluster rejected the newest renewal with an error other than a loss, such as a
        # missing permission. A caller then stops waiting for the lease to resume.
        self.rejected = False

    def renewed(self, sent: float) -> None:
        """Records the success of the renewal that was sent at that time."""
        self.rejected = False
        if sent >= self.renewal_began:  # the success of an older renewal does not cancel the retry
            self.retry_at = None

    def renewal_started(self, at: float, *, repeat_at: float) -> None:
        """Records a new renewal, and plans another in case it is slow."""
        self.renewal_began = at
        self.retry_at = repeat_at

    def require_renewal(self, at: float) -> None:
        """Makes a renewal due at that time, even if one that was sent earlier still succeeds."""
        self.retry_at = at
        self.renewal_began = at  # so that renewed() treats the renewals in flight as older

    def is_newest_renewal(self, began: float) -> bool:
        return began == self.renewal_began

"""The progress of the renewals of one lease or session. Times are readings of now()."""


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

    def renewal_started(self, at: float, *, repeat_at: float) -> None:
        """Records a new renewal, and plans another in case it is slow."""
        self.renewal_began = at
        self.retry_at = repeat_at

    def require_renewal(self, at: float) -> None:
        """Makes a renewal due at that time, even if one that was sent earlier still succeeds."""
        self.retry_at = self.renewal_began = at

    def is_newest_renewal(self, began: float) -> bool:
        return began == self.renewal_began

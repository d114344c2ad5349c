"""Cluster pinning and rollback detection; see "Cluster identity" in docs/reference/write-a-client.md."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

from ._errors import LeaseError

CLUSTER_ID = "Leasenode-Cluster-Id"


@dataclass
class Pin:
    """One cluster. Leases keep the Pin that granted them."""

    id: str
    index: int = 0
    rollback: str = ""  # never cleared, even if the index catches up

    def check(self) -> None:
        if self.rollback:
            raise LeaseError("ROLLED_BACK", self.rollback)


class Identity:
    def __init__(self, cluster_id: str) -> None:
        self.pin = Pin(cluster_id)
        self.on_rollback: set[Callable[[], None]] = set()
        self._replaced: set[str] = set()

    def inherit(self, parent: "Identity") -> None:
        self.pin, self._replaced = replace(parent.pin), parent._replaced.copy()

    def follow(self, mismatch: Mapping[str, str]) -> bool:
        """Follows a restore forward, never back. Reports whether the node's cluster is now pinned."""
        actual = mismatch["actual"]
        if (
            mismatch["successor"] == "true"
            and mismatch["expected"] == self.pin.id
            and actual not in self._replaced
        ):
            self._replaced.add(self.pin.id)
            self.pin = Pin(actual)
        return actual == self.pin.id

    def verify(self, headers: Mapping[str, str], pin: Pin, floor: int) -> None:
        """Raises if a response must be discarded. pin and floor, its index, were read before sending."""
        actual = headers.get(CLUSTER_ID, "")
        pin.id = pin.id or actual
        if pin is not self.pin or actual not in ("", pin.id):
            raise ValueError(f"discarded a response from cluster {actual}: expected {self.pin.id}")
        index = int(headers.get("Leasenode-Index", 0))
        if 0 < index < floor and not pin.rollback:
            pin.rollback = (
                f"cluster {pin.id} was rolled back from log index {floor} to {index}: restore it"
            )
            for notify in self.on_rollback:
                notify()
        pin.index = max(pin.index, index)
        pin.check()

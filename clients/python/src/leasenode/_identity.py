"""Keeps a client on one cluster, and detects a rollback of that cluster to older data.

See "Cluster identity" in docs/reference/write-a-client.md.

Another cluster, or a rolled-back one, could grant an epoch a second time. So responses carry the
cluster's ID and its Raft log index, and the client "pins" the first ID that it sees. The index
never decreases in a healthy cluster. A restore from a backup creates a "successor" with a new ID,
which is safe to follow.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

from ._errors import LeaseError

CLUSTER_ID = "Leasenode-Cluster-Id"


@dataclass
class Pin:
    """What the client knows about one cluster. A lease keeps the Pin of the one that granted it."""

    id: str  # unless it is configured, empty until the first response
    index: int = 0  # the highest log index that the cluster has reported
    rollback: str = ""  # describes a detected rollback; stays set even if the index catches up

    def check(self) -> None:
        if self.rollback:
            raise LeaseError("ROLLED_BACK", self.rollback)


class Identity:
    """The cluster that the client uses. It changes only when a restore replaces that cluster."""

    def __init__(self, cluster_id: str) -> None:
        self.pin = Pin(cluster_id)
        self.on_rollback: set[Callable[[], None]] = set()
        self._replaced: set[str] = set()  # the IDs of earlier clusters, never followed again

    def inherit(self, parent: "Identity") -> None:
        """Copies what the parent process knew at the fork."""
        self.pin = replace(parent.pin)
        self._replaced = parent._replaced.copy()

    def follow(self, mismatch: Mapping[str, str]) -> bool:
        """Moves to a restored cluster, if the metadata of a WRONG_CLUSTER error announces one.

        mismatch["expected"] is the ID that the request named, and mismatch["actual"] is the node's.
        Reports whether the node that sent the error is now in the pinned cluster.
        """
        actual = mismatch["actual"]
        restored_from_pin = mismatch["successor"] == "true" and mismatch["expected"] == self.pin.id
        if restored_from_pin and actual not in self._replaced:
            self._replaced.add(self.pin.id)
            self.pin = Pin(actual)
        return actual == self.pin.id

    def verify(self, headers: Mapping[str, str], pin: Pin, index_before_send: int) -> None:
        """Records the headers of a response, and raises if it must be discarded.

        pin and index_before_send are self.pin and its index from before the request was sent. A
        response with a lower index than that proves a rollback. A comparison with the current
        pin.index would prove nothing, because responses can arrive in any order.
        """
        actual = headers.get(CLUSTER_ID, "")
        if not pin.id:
            pin.id = actual
        moved_since_send = pin is not self.pin
        if moved_since_send or actual not in ("", pin.id):
            raise ValueError(f"discarded a response from cluster {actual}: expected {self.pin.id}")

        # 0 means that the response has no index.
        index = int(headers.get("Leasenode-Index", 0))
        if 0 < index < index_before_send and not pin.rollback:
            pin.rollback = (
                f"cluster {pin.id} was rolled back from log index {index_before_send} to {index}: "
                "save a backup, and restore it into a new cluster (leasenode init --restore)"
            )
            for notify in self.on_rollback:
                notify()
        pin.index = max(pin.index, index)
        pin.check()

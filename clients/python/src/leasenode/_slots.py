"""Limits how many requests a client has open, so that a burst needs few connections.

A connection carries one request at a time. Without a limit, a burst would use up the process's file
descriptors, or the connections that a node allows to one address, and renewals would fail.

A call holds a "slot" until it ends. A wait holds one only until it has joined the key's queue.
Renewals need none. A lease counts from when its request is sent, which is after the wait for a slot.
"""

import asyncio
from collections import OrderedDict, defaultdict

from ._budget import Priority

SLOTS_PER_LINE = 64


class Slot:
    """A place in a Line. Whoever has one must call leave(), even if it was never admitted."""

    def __init__(self, line: "Line") -> None:
        self.admitted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._line = line

    def leave(self) -> None:
        self._line.remove(self)


class Line:
    """Admits up to SLOTS_PER_LINE requests at a time, in order of arrival."""

    def __init__(self) -> None:
        self._admitted: set[Slot] = set()
        self._queued: OrderedDict[Slot, None] = OrderedDict()

    def join(self) -> Slot:
        slot = Slot(self)
        self._queued[slot] = None
        self._admit()
        return slot

    def remove(self, slot: Slot) -> None:
        self._admitted.discard(slot)
        self._queued.pop(slot, None)
        self._admit()

    def _admit(self) -> None:
        while self._queued and len(self._admitted) < SLOTS_PER_LINE:
            slot, _ = self._queued.popitem(last=False)
            self._admitted.add(slot)
            slot.admitted.set_result(None)


class Slots:
    """Has a Line for each kind of request, so that releases, for example, overtake acquires."""

    def __init__(self) -> None:
        self._lines: defaultdict[tuple[str, Priority | None], Line] = defaultdict(Line)

    def join(self, path: str, paid_at: Priority | None) -> Slot:
        """Queues for a slot. paid_at is the priority of a request that then needs a token.

        It keeps its slot while it waits for the token. So each priority has its own lines, or
        rejected acquires would block new ones.
        """
        return self._lines[path, paid_at].join()

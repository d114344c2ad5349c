"""Prepares for a failure in the background: learns the members, and stays connected to them."""

import asyncio
import math
import random
from typing import Protocol

from ._budget import Budget
from ._clock import now
from ._connections import Connections
from ._retry import Endpoints

# Each pass comes at a random time, so that clients do not all connect to a restarted node at once.
PASS_INTERVAL = (0.5, 4.5)
REFRESH_INTERVAL = 30.0  # for the member list, and for connections, which must not become idle


class Sender(Protocol):
    """The Transport, as Upkeep sees it."""

    endpoints: Endpoints
    connections: Connections
    budget: Budget
    fixed_endpoints: bool

    async def learn_members(self, url: str) -> bool: ...
    async def ping(self, url: str, *, renewal: bool) -> bool: ...


class Upkeep:
    """Except for the first member list, its requests use only the budget's spare tokens."""

    def __init__(self, sender: Sender) -> None:
        self.stay_connected = False  # set once the client holds, waits or watches
        self._sender = sender
        self._task: asyncio.Task[None] | None = None
        self._serving_url = ""
        self._discover_at = -math.inf
        self._discovery_interval = 1.0  # short at first, because the cluster may be starting
        self._connecting: dict[str, asyncio.Task[None]] = {}
        self._pinged_at: dict[tuple[str, bool], float] = {}

    def served(self, url: str) -> None:
        """Notes that url has served a request. After a failover, the members may have changed."""
        if url != self._serving_url:
            self._serving_url = url
            self._discover_at = -math.inf
        if not self._task:
            self._task = asyncio.create_task(self._upkeep_loop())

    async def _upkeep_loop(self) -> None:
        discovers = not self._sender.fixed_endpoints
        if discovers:
            await self._discover()
        while True:
            await asyncio.sleep(random.uniform(*PASS_INTERVAL))
            if discovers and now() >= self._discover_at:
                paid = self._sender.budget.take_spare(1)
                if paid:
                    await self._discover()
            if self.stay_connected:
                self._start_connecting()

    async def _discover(self) -> None:
        endpoints = self._sender.endpoints
        learned = await self._sender.learn_members(self._serving_url)
        if not learned:
            self._serving_url = random.choice(endpoints.order)
        elif all(endpoints.members.values()):
            self._discovery_interval = REFRESH_INTERVAL
        self._discover_at = now() + self._discovery_interval
        self._discovery_interval = min(2 * self._discovery_interval, REFRESH_INTERVAL)

    def _start_connecting(self) -> None:
        self._connecting = {url: task for url, task in self._connecting.items() if not task.done()}
        urls = [url for url in self._sender.endpoints.order if url not in self._connecting]
        random.shuffle(urls)  # or a node that stays down could take the only token of every pass
        for url in urls:
            self._connecting[url] = asyncio.create_task(self._connect(url))

    async def _connect(self, url: str) -> None:
        """Opens the missing connections to url, or keeps them from becoming idle."""
        connections = self._sender.connections
        for renewal in True, False:  # a node that is down costs only the first ping
            wanted = connections.wanted(renewal=renewal)
            is_idle = now() - self._pinged_at.get((url, renewal), -math.inf) >= REFRESH_INTERVAL
            if not is_idle and connections.count(url, renewal=renewal) >= wanted:
                continue
            paid = self._sender.budget.take_spare(wanted)
            if not paid:
                return
            # The pings are concurrent, so that each needs a connection.
            pings = [self._sender.ping(url, renewal=renewal) for _ in range(wanted)]
            responded = await asyncio.gather(*pings)
            if not all(responded):
                return
            self._pinged_at[url, renewal] = now()
            self._sender.budget.earn_spare()

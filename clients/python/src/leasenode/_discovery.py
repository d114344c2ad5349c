"""Decides when to read the cluster's member list."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

from ._errors import LeaseError
from ._retry import Endpoints

DISCOVERY_INTERVAL = 30.0
MIN_DISCOVERY_INTERVAL = 1.0

# Reads the member list from a URL, and updates the endpoints.
LearnMembers = Callable[[str], Awaitable[None]]


class Discovery:
    """Refreshes the endpoints periodically, and soon after the one that serves has changed."""

    def __init__(self, endpoints: Endpoints) -> None:
        self._endpoints = endpoints
        self._task: asyncio.Task[None] | None = None
        self._last_serving_url = ""
        self._failed_over = asyncio.Event()  # set when that URL changes

    def served(self, url: str, learn_members: LearnMembers) -> None:
        """Notes that url has served a request. The first call starts the periodic refresh."""
        if url == self._last_serving_url:
            return
        self._last_serving_url = url
        self._failed_over.set()
        if not self._task:
            self._task = asyncio.create_task(self._refresh_loop(learn_members))

    async def _refresh_loop(self, learn_members: LearnMembers) -> None:
        interval = MIN_DISCOVERY_INTERVAL  # short at first, because the cluster may be starting
        while True:
            self._failed_over.clear()
            for url in self._endpoints.order.copy():
                with contextlib.suppress(LeaseError, TimeoutError):
                    await learn_members(url)
                    break

            found_all = self._endpoints.members and all(self._endpoints.members.values())
            if found_all:
                interval = DISCOVERY_INTERVAL
            await self._sleep(interval)
            interval = min(2 * interval, DISCOVERY_INTERVAL)

    async def _sleep(self, interval: float) -> None:
        """Sleeps for the interval. A failover shortens that, but not below the minimum."""
        await asyncio.sleep(MIN_DISCOVERY_INTERVAL)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(interval - MIN_DISCOVERY_INTERVAL):
                await self._failed_over.wait()

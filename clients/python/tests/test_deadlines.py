"""A lease counts from when its request was sent, on a clock that includes a suspend.

A holder that counted from the response would outlast its lease by the response's delay. A new call
that starts or extends a lease needs a row in SlowResponseTest.
"""

import asyncio
import contextlib
import itertools
import json
import math
import subprocess
import sys
import unittest
from types import SimpleNamespace
from unittest import mock

from leasenode._claim import Claim, Options
from leasenode._clock import now
from leasenode._connections import Connections
from leasenode._core import Core
from leasenode._credentials import Token
from leasenode._identity import Identity
from leasenode._retry import Endpoints
from leasenode._runtime import Runtime
from leasenode._timing import Timing
from leasenode._transport import Transport
from support import VirtualTime

TTL = 10
MARGIN = 2
DELAY = 1  # of each response; less than the margin, so that the holder keeps its lease


class SlowCluster:
    """Stands in for an aiohttp.ClientSession, and plays a cluster with one key.

    It applies a request immediately, and responds after DELAY. The first attempt at each path gets
    first_attempt instead: "fails", "hangs" or "succeeds".
    """

    def __init__(self, first_attempt, *, free_at=0, sessions=True):
        self.first_attempt = first_attempt
        self.free_at = now() + free_at  # until then, another owner has the key
        self.sessions = sessions
        self.attempted = set()
        self.served = set()
        self.lease_until = 0
        self.session_until = 0
        self.attached = False

    @property
    def expiry(self):
        return max(self.lease_until, self.session_until if self.attached else 0)

    async def close(self):
        pass

    @contextlib.asynccontextmanager
    async def request(self, _method, url, **options):
        path = url.partition("/v1/")[2]
        is_first = path not in self.attempted
        self.attempted.add(path)
        if is_first and self.first_attempt == "fails":
            raise OSError("reset")
        if is_first and self.first_attempt == "hangs":
            await asyncio.Future()

        reply = await self.apply(path, options["json"])
        self.served.add(path)
        await asyncio.sleep(DELAY)
        body = asyncio.StreamReader()
        body.feed_data(json.dumps(reply).encode())
        body.feed_eof()
        content = SimpleNamespace(readany=body.read)
        yield SimpleNamespace(status=409 if "error" in reply else 200, headers={}, content=content)

    async def apply(self, path, body):
        if path == "acquire":
            return await self.acquire(wait=body.get("wait_ms", 0) / 1000)
        if path == "renew-batch":
            self.lease_until = now() + TTL
            self.attached |= body["renewals"][0]["session"] != "0"
            return {"results": [{"lease": self.record(self.lease_until)}]}
        if path.endswith("-session"):
            if not self.sessions:
                return {"error": {"reason": "FORBIDDEN", "message": "", "metadata": {}}}
            self.session_until = now() + TTL
            session = {"session": 1, "detachments": 0, "acknowledged": 0, "detached": []}
            return self.record(self.session_until) | session
        return {}

    async def acquire(self, wait):
        await asyncio.sleep(min(wait, self.free_at - now()))
        if now() < self.free_at:
            held = self.record(self.free_at) | {"owner": "other"}
            return {
                "error": {"reason": "LEASE_HELD", "message": "", "metadata": {}, "record": held}
            }
        self.lease_until = self.lease_until or now() + TTL  # a retry gets the same grant
        return self.record(self.lease_until)

    def record(self, until):
        return {
            "key": "k",
            "owner": "me",
            "epoch": 1,
            "session": int(self.attached),
            "forgotten_at_epoch": 0,
            "evicted": False,
            "attributes": {},
            "remaining_ms": math.floor((until - now()) * 1000),
        }


class SlowResponseTest(VirtualTime):
    def test_holder_keeps_its_margin(self):
        # By name: the path that the case must reach, the holder's options, and the cluster's.
        cases = {
            "acquire": ("acquire", {"manual": True}, {}),
            "wait for a free key": ("acquire", {"manual": True, "wait": math.inf}, {}),
            "wait for a held key": ("acquire", {"manual": True, "wait": math.inf}, {"free_at": 5}),
            "manual renewal": ("renew-batch", {"manual": True, "renew": True}, {}),
            "automatic renewal": ("renew-batch", {}, {"sessions": False}),
            "session": ("renew-session", {}, {}),
        }
        for name, first_attempt in itertools.product(cases, ["succeeds", "fails", "hangs"]):
            path, holder_options, cluster_options = cases[name]

            async def main():
                cluster = SlowCluster(first_attempt, **cluster_options)
                with (
                    mock.patch("leasenode._connections.new_pool", lambda: cluster),
                    mock.patch.object(Connections, "count", return_value=1),
                ):
                    await self.check_margin(cluster, **holder_options)
                self.assertIn(path, cluster.served)

            with self.subTest(name, first_attempt=first_attempt):
                self.run_loop(main())

    async def check_margin(self, cluster, *, manual=False, wait=0, renew=False):
        """Holds a lease for two TTLs, and compares its deadline with its expiry in the cluster."""
        runtime = Runtime()
        runtime.warn = lambda _: None
        endpoints = Endpoints("ab", runtime.warn)
        transport = Transport(runtime, endpoints, Identity(""), None, Token(""), True)
        core = Core(transport, {"owner": "me"}, 60)
        timing = Timing(ttl=TTL, margin=MARGIN, manual=manual)
        options = Options(key="k", wait=wait, at_least=0, timing=timing, on_hard_deadline=None)
        grant = await core.acquire(Claim(options, scoped=False))
        if renew:
            await core.renew(grant, timing)

        self.assertIsNone(grant.fence())
        end = now() + 2 * TTL
        while now() < end:
            rounding = 1e-9
            self.assertLessEqual(grant.deadline, cluster.expiry - MARGIN + rounding)
            await asyncio.sleep(DELAY / 4)
        self.assertEqual(grant.fence() is None, not manual, "held after two TTLs")


# Prints the time since boot, the lease clock, the time since boot again, and the time awake.
READ_CLOCKS = """
import time
from leasenode._clock import now
since_boot = lambda: time.clock_gettime(time.CLOCK_BOOTTIME)
print(since_boot(), now(), since_boot(), time.monotonic())
"""


class ClockTest(unittest.TestCase):
    def test_clock_is_the_time_since_boot_after_a_suspend(self):
        """In this time namespace, the machine has slept for a day. Before that, all clocks agree."""
        unshare = ["unshare", "--map-root-user", "--time", "--boottime=86400", "--fork"]
        try:
            subprocess.run([*unshare, "true"], check=True, capture_output=True)
        except (OSError, subprocess.CalledProcessError) as error:
            self.skipTest(f"cannot create a time namespace: {error}")

        output = subprocess.check_output([*unshare, sys.executable, "-c", READ_CLOCKS])
        before, reading, after, awake = map(float, output.split())
        self.assertGreater(before - awake, 3600, "the suspend was not simulated")
        self.assertTrue(before <= reading <= after, output)

"""Runs a real Holder against the model in model.py, with random events on a fake clock.

Whatever happens, the holder must not count on a lease for longer than the cluster keeps it. Without
faults, it must lose none. Only the HTTP connections and the client's thread are replaced.

A failure names its seed. To run only that one, with a trace of its events:

    SEED=7 PYTHONPATH=src python3 -m unittest discover -s tests -p test_model.py
"""

import asyncio
import collections
import contextlib
import gc
import json
import os
import random
import selectors
import unittest
from dataclasses import dataclass
from types import SimpleNamespace
from unittest import mock

import leasenode
import model
from leasenode._clock import MAX_SLEEP
from leasenode._grant import EXPIRED, Grant
from leasenode._runtime import Runtime, cancel_all

SEEDS = 80
PATHS = ["acquire", "renew-batch", "release-batch", "open-session", "renew-session"]
ROUNDING = 1e-6
WATCHED = 12  # the newest leases are checked at every moment, and the others after each event


@dataclass
class Link:
    """How the network treats one kind of request. Delays are limits, in TTLs."""

    request_delay: float = 0.01
    response_delay: float = 0.01
    loss: float = 0


@dataclass
class Held:
    """A lease that the application has received."""

    lease: leasenode.Lease
    grant: model.Grant
    margin: float
    ended: bool = False  # it was released or lost, and must never be held again
    stop: object = None  # tells the work that runs under it to stop
    deadline: float = 0  # as of the last check


class World:
    """The application, the network, the clocks and the other clients of one seed."""

    def __init__(self, seed, seen):
        self.random = random.Random(seed)
        self.seen = seen
        self.trace = []
        self.has_faults = seed % 5 != 0
        self.faulty = False  # whether faults are injected now
        self.crowded = seed % 200 == 1  # there are more leases than fit into a batch
        self.keys = 1100 if self.crowded else self.random.choice([1, 2, 4, 8, 8])
        self.ttl = self.random.choice([0.1, 1, 1, 10, 10, 10, 86400])
        self.margin = self.random.choice([None, None, self.ttl / 100, self.ttl / 4])
        # The resolution of timers. It keeps long TTLs and many leases cheap to simulate.
        self.tick = self.ttl / (40 if self.ttl > 10 or self.crowded else 1000)
        self.timer_time = 0
        self.suspended = 1000  # the lease clock counts suspends, and timers do not
        self.timers_late_until = 0
        self.links = dict.fromkeys(PATHS, Link(0, 0) if self.crowded else Link())
        # If so, only the session's renewals can release a lease.
        self.rejects_releases = seed % 3 == 0
        self.outdated = []  # responses that wait until a response for the session overtakes them
        self.leases = []
        self.calls = []  # the application's tasks
        fault_rate = self.random.choice([0.05, 0.3])
        self.cluster = model.Cluster(
            clock=lambda: self.now * 1000,
            fault=lambda: self.faulty and self.random.random() < fault_rate,
            seen=seen,
            page_size=300 if self.crowded else self.random.choice([1, 1, 3]),
            first_epoch=self.random.choice([1, 2**32 - 2, 2**53 - 2, 2**63 - 10_000]),
        )

    @property
    def now(self):
        return self.timer_time + self.suspended

    def log(self, *event):
        self.trace.append((self.now, *event))

    def run(self):
        selector = selectors.SelectSelector()
        self.loop = asyncio.SelectorEventLoop(selector)
        self.loop.time = lambda: self.timer_time
        errors = []
        self.loop.set_exception_handler(lambda _, context: errors.append(context))
        selector.select = self.sleep
        with contextlib.closing(self.loop):
            try:
                self.loop.run_until_complete(self.main())
            finally:
                self.leases = []
                while tasks := asyncio.all_tasks(self.loop):
                    self.loop.run_until_complete(cancel_all(tasks))
        assert not errors, errors

    def sleep(self, timeout):
        """Replaces the wait of the event loop. With a timeout, nothing is left to do for now."""
        if timeout:
            self.check_all_work(timers_have_run=self.timer_time > self.timers_late_until)
            self.timer_time += max(timeout, self.tick)
        self.timer_time += 1e-9  # or a timer that is a rounding error away would spin forever
        return []

    # The properties.

    def require(self, ok, rule, held):
        assert ok, f"{rule}: {held.grant} at {self.now * 1000} ms"

    def check(self, held):
        """Returns how long the client says that the lease is held, or None if it is not."""
        if not held.lease.held:
            self.require(held.ended or self.has_faults, "no lease is lost without a fault", held)
            held.ended = held.ended or held.lease._grant.fence().fence_reason != EXPIRED
            return None
        remaining = held.lease.remaining
        free_at = max(held.grant.end, held.grant.grace) / 1000
        covered = self.now + remaining + held.margin <= free_at + ROUNDING
        self.require(covered, "the key stays taken for a margin after the deadline", held)
        self.require(not held.ended, "an ended lease is never held again", held)
        self.seen["held through a session"] += held.grant.own_until < self.now * 1000
        return remaining

    def check_all_work(self, *, timers_have_run):
        for held in self.leases[-WATCHED:]:
            self.check_work(held, timers_have_run)

    def check_work(self, held, timers_have_run):
        """Also checks that work is told to stop at its deadline, even if the lease resumes."""
        if held.ended and not held.stop:
            return
        overdue = held.stop and self.now > held.deadline + ROUNDING
        if overdue and timers_have_run:
            self.require(held.stop.done, "work is stopped at the deadline", held)
        remaining = self.check(held)
        if remaining is not None:
            if overdue:
                self.require(held.stop.done, "a late renewal does not hide a gap", held)
            self.seen["resumption"] += 0 < held.deadline < self.now
            held.stop = held.lease._grant.stop
            self.require(not held.stop.done, "work may run under a held lease", held)
            held.deadline = self.now + remaining
        elif held.stop and held.stop.done:
            held.stop = None

    def check_recovery(self, held):
        self.check(held)
        if held.ended:
            self.require(not self.cluster.live(held.grant), "an ended lease is not renewed", held)
        else:
            self.require(held.lease.held, "a lease is held again, or known to be lost", held)
            self.seen["survivor"] += self.has_faults

    # The network.

    @contextlib.asynccontextmanager
    async def pool(self, **_):
        yield self

    @contextlib.asynccontextmanager
    async def request(self, _method, url, **options):
        path = url.rpartition("/")[2]
        body = json.loads(json.dumps(options["json"]))
        self.seen["full batch"] += len(body.get("renewals", ())) == 1000
        response = self.loop.create_future()
        link = self.links[path]
        self.log("send", path)
        self.transmit(link.request_delay, link, self.serve, path, body, link, response)
        if self.faulty and self.random.random() < 0.05:  # a duplicate, which arrives much later
            self.transmit(1, link, self.serve, path, body, link, self.loop.create_future())
        data = await response
        chunks = [b"", json.dumps(data).encode()]

        async def readany():
            return chunks.pop()

        status = 409 if "error" in data else 200
        yield SimpleNamespace(status=status, headers={}, content=SimpleNamespace(readany=readany))

    def transmit(self, max_delay, link, *callback):
        if self.random.random() >= link.loss:
            self.loop.call_later(self.random.uniform(0, max_delay * self.ttl), *callback)

    def serve(self, path, body, link, response):
        fails = self.faulty and self.random.random() < 0.05
        reason = fails and self.random.choice(["UNAVAILABLE", "FORBIDDEN", "OUTCOME_UNKNOWN"])
        if self.rejects_releases and path == "release-batch":
            reason = "FORBIDDEN"
        if reason in (False, "OUTCOME_UNKNOWN"):
            data = self.cluster.apply(path, body)
        if reason:
            data = model.rejection(reason)
        self.log("serve", path, body | {"request_id": None}, data)
        if path == "renew-batch" and self.faulty and self.random.random() < 0.15:
            self.log("detach the batch, and lose the next ones")
            for item in body["renewals"]:
                self.cluster.grants[int(item["epoch"])].detach()
            self.links[path] = Link(loss=1)
            self.outdated.append((path, data, response))
        else:
            self.transmit(link.response_delay, link, self.deliver, path, data, response)

    def deliver(self, path, data, response):
        if response.done():
            return
        if self.faulty and self.leases and self.random.random() < 0.05:
            self.pause(self.leases[-1])
        self.log("deliver", path, data)
        response.set_result(data)
        while path == "renew-session" and self.outdated:
            self.seen["outdated response"] += not self.outdated[-1][2].done()
            self.transmit(0.01, Link(), self.deliver, *self.outdated.pop())

    # The application and the other clients.

    async def main(self):
        client = leasenode.Client(["http://a", "http://b"], timeout=3 * self.ttl)
        client._transport.connections.pool = self.pool
        client._transport.upkeep.served = lambda _: None
        self.holder = leasenode.Holder(client, owner="me", ttl=self.ttl, margin=self.margin)
        for key in range(self.keys):
            self.call(self.acquire(str(key)))
        await asyncio.sleep(self.random.uniform(0, self.ttl))

        self.faulty = self.has_faults
        for _ in range(self.random.randrange(20, 60)):
            self.random_event()
            await asyncio.sleep(self.random.uniform(0, self.ttl / 5))
            for held in self.leases[:-WATCHED]:
                self.check(held)

        self.faulty = False
        self.links = dict.fromkeys(PATHS, Link())
        self.cluster.forbidden.clear()
        await asyncio.gather(*self.calls)
        await asyncio.sleep(3 * self.ttl)
        for held in self.leases:
            self.check_recovery(held)

    def call(self, work):
        async def run():
            with contextlib.suppress(leasenode.LeaseError):
                await work

        self.calls.append(asyncio.create_task(run()))

    async def acquire(self, key):
        # Each TTL has a session of its own. at_least makes the first TTL longer than the later ones.
        ttl = self.ttl
        if not self.crowded and self.random.random() < 0.15:
            ttl = max(0.1, ttl / 2)
        at_least = self.random.choice([0, 0, 0, min(86400, 2 * ttl)])
        lease = await self.holder.acquire_async(key, ttl=ttl, at_least=at_least)
        self.leases.append(Held(lease, self.cluster.grants[lease.epoch], self.margin or ttl / 5))

    async def release(self, held):
        held.ended = True
        held.deadline = self.now
        await held.lease.release_async()

    def random_event(self):
        key = str(self.random.randrange(self.keys))
        active = [held for held in self.leases if not held.ended]
        held = self.random.choice(active) if active else None
        for fenced in active:  # its key may get a second lease while it can still resume
            if not fenced.stop and fenced.grant.end < self.now * 1000:
                key = fenced.grant.key
        n = self.random.randrange(100 if self.faulty else 35)
        if n < 25 or not held:
            self.log("acquire", key)
            self.call(self.acquire(key))
        elif n < 32:
            self.log("release", held.grant.key)
            self.call(self.release(held))
        elif n < 35:
            self.log("renew", held.grant.key)
            self.call(held.lease.renew_async())
        elif n < 60:
            self.change_network()
        elif n < 68:
            self.pause(held)
        elif n < 72:  # another process, which has the same owner name
            twin = {"key": key, "owner": "me", "ttl_ms": self.ttl * 500, "request_id": self.now}
            self.seen["takeover"] += "error" not in self.cluster.acquire(twin)
        else:
            self.disturb(held.grant, active)

    def change_network(self):
        link = self.random.choice(
            [Link(), Link(), Link(0.3, 0.3, 0.2), Link(0.01, 1), Link(0.01, 1, 0.5), Link(loss=1)]
        )
        paths = self.random.choice([PATHS, *([path] for path in PATHS)])
        self.log("network", paths, link)
        self.links |= dict.fromkeys(paths, link)

    def pause(self, held):
        """Stops the process, often until just after a deadline."""
        self.check_all_work(timers_have_run=False)
        just_too_long = held.lease.remaining + self.random.uniform(0, held.margin)
        duration = self.random.choice([just_too_long, self.random.uniform(0, self.ttl / 2)])
        if self.random.random() < 0.5:
            self.log("block", duration)
            self.timer_time += duration
        else:
            self.log("suspend", duration)
            self.suspended += duration
            self.timers_late_until = self.timer_time + MAX_SLEEP + self.tick
        for each in self.leases:  # the application runs before any timer
            self.check(each)

    def disturb(self, grant, active):
        kind = self.random.choice(
            ["detach", "detach all", "evict", "free", "acknowledge", "forbid"]
        )
        self.log(kind, grant.key)
        if kind == "detach all":
            for held in active:
                held.grant.detach()
        elif kind == "evict":
            grant.revoke(grant.end)
        elif kind == "forbid":  # so the holder does not learn when the lease has expired
            grant.detach()
            self.cluster.forbidden.add(grant)
        elif kind == "free":
            grant.grace = max(grant.grace, grant.end)
            grant.revoke(self.now * 1000)
        else:
            session = grant.session
            grant.detach()
            if session and kind == "acknowledge":  # so the holder never sees the detachment
                session.acknowledged = len(session.detached)


async def call_here(_runtime, work):
    return await work()


class ModelTest(unittest.TestCase):
    def setUp(self):
        self.seen = collections.Counter()
        self.enterContext(mock.patch("time.clock_gettime", lambda _: self.world.now))
        self.enterContext(mock.patch.object(Runtime, "call_async", call_here))
        self.enterContext(mock.patch.object(Runtime, "submit", lambda *_: None))
        self.enterContext(mock.patch.object(Runtime, "warn", lambda *_: None))
        # A run must depend neither on addresses nor on when weak references are cleared.
        self.enterContext(mock.patch.object(Grant, "__hash__", lambda grant: grant.record.epoch))
        gc.disable()
        self.addCleanup(gc.enable)

    def run_seed(self, seed):
        self.world = World(seed, self.seen)
        random.seed(seed)  # the client's jitter
        try:
            self.world.run()
        except AssertionError as error:
            raise AssertionError(f"SEED={seed}: {error}") from None
        finally:
            gc.collect(0)
        return self.world.trace

    def test_holder_matches_model(self):
        if seed := os.environ.get("SEED"):
            self.addCleanup(lambda: print(*self.world.trace, sep="\n"))
            self.run_seed(int(seed))
            return
        for seed in range(SEEDS):
            self.run_seed(seed)
        for state in (
            "held through a session",
            "resumption",
            "repeated acquire",
            "carried release",
            "expired session",
            "several pages",
            "gap",
            "outdated response",
            "takeover",
            "full batch",
            "survivor",
        ):
            self.assertGreater(self.seen[state], 0, state)

    def test_seed_reproduces(self):
        self.assertEqual(self.run_seed(2), self.run_seed(2))

"""Two defenses against work that hangs while it holds a lease.

With manual renewal, only the work renews its lease, so hung work loses the key. At the "hard
deadline", the holder calls on_hard_deadline for work that is still running, so that the program can
kill it. As fractions of the TTL since the last renewal:

    0.8  the holder's deadline, at which the lease is fenced
    0.9  the hard deadline
    1.0  the cluster can grant the key to another owner

self.suspend(seconds) advances only the holder's clock, so the cluster still has the lease.
self.rival is another holder.
"""

import asyncio
import os
import queue
import subprocess

import leasenode
from support import TTL, WAIT_TIMEOUT, Case


class HungWorkTest(Case):
    def setUp(self):
        super().setUp()
        self.overdue = queue.Queue()  # the leases that have reached their hard deadline
        self.holder = leasenode.Holder(
            self.client, ttl=TTL, renewal="manual", on_hard_deadline=self.overdue.put
        )

    def assert_fenced(self, call, reason):
        with self.fails("FENCED") as caught:
            call()
        self.assertEqual(caught.exception.fence_reason, reason)

    def assert_not_overdue(self):
        """Checks that no lease has reached its hard deadline.

        Rather than wait for nothing to happen, it lets a new lease with a short TTL reach its own
        hard deadline. That lease must be the first in the queue.
        """
        with self.fails("FENCED"), self.holder.lock(self.key + "/probe", ttl=2) as probe:
            self.assertIs(self.overdue.get(timeout=WAIT_TIMEOUT), probe)

    def evict(self, *flags):
        command = [
            os.environ["LEASENODE_PROGRAM"],
            "evict",
            self.key,
            "--epoch=1",
            "--endpoints",
            os.environ["NODE_API"],
            *flags,
        ]
        subprocess.run(command, check=True, capture_output=True)

    def test_manual_renewal_resumes_a_lease_that_the_cluster_still_has(self):
        lease = self.holder.acquire(self.key)
        for renew in lease.renew, lambda: asyncio.run(lease.renew_async()):
            self.suspend(2 * TTL)
            self.assert_fenced(lease.check, "lease_expired_locally")
            renew()
            self.assertFalse(lease.wait(0))

    def test_manual_lease_is_lost_only_when_the_cluster_says_so(self):
        lease = self.holder.acquire(self.key, ttl=2)
        self.rival.acquire(self.key, wait=WAIT_TIMEOUT)  # returns when the lease has expired
        self.assert_fenced(lease.check, "lease_expired_locally")
        with self.fails("LEASE_LOST"):
            lease.renew()
        self.assert_fenced(lease.check, "lease_lost")
        self.assert_fenced(lease.renew, "lease_lost")

    def test_manual_run_cancels_hung_work_and_reacquires(self):
        async def work(lease):
            if lease.epoch == 1:
                self.suspend(TTL)
                await asyncio.Event().wait()  # hangs until it is canceled
            return lease.epoch

        # This process has threads, so the second call comes one margin after the first has ended.
        holder = leasenode.Holder(self.client, ttl=TTL, margin=0.1, renewal="manual")
        self.assertEqual(asyncio.run(holder.run_async(self.key, work, reacquire=True)), 2)

    def test_hard_deadline_is_halfway_through_the_margin_even_after_an_eviction(self):
        with self.fails("FENCED"), self.holder.lock(self.key) as lease:
            self.evict()
            with self.fails("LEASE_LOST"):
                lease.renew()
            # An evicted lease still lasts for its TTL, so the hard deadline stays at 0.9.
            self.suspend(0.81 * TTL)
            self.assert_not_overdue()
            self.suspend(0.09 * TTL)
            self.assertIs(self.overdue.get(timeout=WAIT_TIMEOUT / 2), lease)

    def test_hard_deadline_is_immediate_once_the_key_is_free(self):
        with self.fails("FENCED"), self.holder.lock(self.key) as lease:
            self.evict("--now")  # ends the lease immediately
            with self.fails("LEASE_LOST"):
                lease.renew()
            self.assertIs(self.overdue.get(timeout=WAIT_TIMEOUT), lease)

    def test_hard_deadline_spares_work_that_has_ended_or_released(self):
        self.holder.run(self.key, lambda _: None)
        with self.holder.lock(self.key) as lease:
            lease.release()
            self.suspend(TTL)
            self.assert_not_overdue()

"""Tests of holder.py that need no cluster. Set up as described there, then run this file."""
import unittest
from concurrent.futures import Future
from unittest import mock

import grpc
import holder
import lease_pb2 as pb
from google.rpc import error_details_pb2, status_pb2


def grant(epoch, remaining_ms):
    response = pb.AcquireResponse()
    response.answer.record.epoch, response.answer.remaining_ms = epoch, remaining_ms
    return response


class LeaseLost(grpc.RpcError):
    def details(self):
        return "the lease has ended"

    def trailing_metadata(self):
        status = status_pb2.Status()
        status.details.add().Pack(error_details_pb2.ErrorInfo(domain="leasenode", reason="LEASE_LOST"))
        return [("grpc-status-details-bin", status.SerializeToString())]


class Call(Future):
    """A call that a node of a cluster responds to."""

    def __init__(self, cluster_id="A"):
        super().__init__()
        self.initial_metadata = lambda: [(holder.CLUSTER_ID, cluster_id)]


class Identity(unittest.TestCase):
    def setUp(self):
        self.cluster, self.stub = holder.Cluster(["node"]), mock.Mock()
        self.cluster.pick = lambda use: ("node", self.stub)

    def send(self, cluster_id, index):
        """Sends an acquire. The client sees its response when the test calls result."""
        call, response = Call(cluster_id), grant(1, 600_000)
        response.leader.applied_index = index
        call.set_result(response)
        self.stub.Acquire.future.return_value = self.stub.Get.future.return_value = call
        return holder.Attempt(self.cluster, "calls", "Acquire", pb.AcquireRequest(), 1)

    def test_first_response_wins(self):
        first, second = self.send("A", 1), self.send("B", 9)
        first.result()
        self.assertRaisesRegex(holder.Failed, "OUTCOME_UNKNOWN", second.result)
        self.send("A", 2).result()

    def test_reordered_responses_are_not_a_rollback(self):
        early, late = self.send("A", 1), self.send("A", 2)
        late.result()
        early.result()

    def test_rollback_fences_and_lasts_until_a_restore(self):
        granted = self.send("A", 9)
        lease = holder.Lease(granted, granted.result().answer, 600)
        self.addCleanup(lease.over.set)
        self.assertTrue(lease.held())
        for index in 8, 10:
            self.assertRaisesRegex(holder.Failed, "ROLLED_BACK", self.send("A", index).result)
            self.assertFalse(lease.held())
        self.assertEqual(self.stub.Acquire.future.call_count, 2)
        self.assertTrue(self.cluster.follow("A", "B", "true"))
        self.send("B", 1).result()
        self.assertFalse(lease.held())

    def test_never_returns_to_a_replaced_cluster(self):
        self.send("A", 1).result()
        late = self.send("A", 2)
        self.assertFalse(self.cluster.follow("A", "B", "false"))
        self.assertTrue(self.cluster.follow("A", "B", "true"))
        self.assertFalse(self.cluster.follow("B", "A", "true"))
        self.assertRaisesRegex(holder.Failed, "OUTCOME_UNKNOWN", late.result)


class AbandonedRequestID(unittest.TestCase):
    def acquire(self, abandon):
        """Two polls share a request ID. abandon completes one, and then the other is granted epoch 1."""
        polls, ids = [], []

        def poll(request, timeout, metadata):
            polls.append(Call())
            ids.append(request.request_id)
            if len(polls) == 2:
                abandon(polls[0])
            elif request.request_id != ids[0]:
                polls[1].set_result(grant(1, 100))
                polls[-1].set_result(grant(2, 100))
            return polls[-1]

        cluster, stub = holder.Cluster(["node"]), mock.Mock()
        stub.Acquire.future = poll
        cluster.pick, cluster.call = lambda use: ("node", stub), mock.Mock()
        # The clock advances only far enough for the second poll, so no grant expires on a slow machine.
        with mock.patch.object(holder, "now", lambda: 0.02 if polls else 0):
            lease = holder.acquire(cluster, "key", "owner", 0.1)
            lease.release()
        return lease

    def test_grant_that_was_released(self):
        self.assertEqual(self.acquire(lambda poll: poll.set_result(grant(1, 0))).epoch, 2)

    def test_grant_that_was_lost(self):
        self.assertEqual(self.acquire(lambda poll: poll.set_exception(LeaseLost())).epoch, 2)


if __name__ == "__main__":
    unittest.main()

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


class AbandonedRequestID(unittest.TestCase):
    def acquire(self, abandon):
        """Two polls share a request ID. abandon completes one, and then the other is granted epoch 1."""
        polls, ids = [], []

        def poll(request, timeout):
            polls.append(Future())
            ids.append(request.request_id)
            if len(polls) == 2:
                abandon(polls[0])
            elif request.request_id != ids[0]:
                polls[1].set_result(grant(1, 100))
                polls[-1].set_result(grant(2, 100))
            return polls[-1]

        cluster, stub = mock.Mock(), mock.Mock()
        stub.Acquire.future = poll
        cluster.pick.return_value = "node", stub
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

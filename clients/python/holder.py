"""A holder over gRPC: owns a key for as long as it can prove to, and works meanwhile.

The rules that it keeps, and why, are in docs/clients.md. In this folder:

    pip install grpcio grpcio-tools googleapis-common-protos
    python3 -m grpc_tools.protoc -I ../../api/leasepb --python_out=. --grpc_python_out=. lease.proto
    python3 holder.py orders/7 worker-1 127.0.0.1:7201 127.0.0.1:7202 127.0.0.1:7203

With "watch" in place of worker-1 it tells what happens to the keys that begin with orders/7.
"""
import itertools, queue, random, signal, sys, threading, time, uuid

import grpc
import lease_pb2 as pb
from google.rpc import error_details_pb2, status_pb2
from lease_pb2_grpc import LeaseServiceStub

CHANNEL = {
    "grpc.keepalive_time_ms": 10_000, "grpc.keepalive_timeout_ms": 3_000,
    "grpc.keepalive_permit_without_calls": 1, "grpc.http2.max_pings_without_data": 0,
    "grpc.initial_reconnect_backoff_ms": 50, "grpc.min_reconnect_backoff_ms": 1_000,
    "grpc.max_reconnect_backoff_ms": 1_000, "grpc.enable_retries": 0,
    "grpc.max_receive_message_length": 16 << 20, "grpc.max_metadata_size": 64 << 10,
    "grpc.use_local_subchannel_pool": 1,
}
PASSING = {"UNAVAILABLE", "OUTCOME_UNKNOWN", "RESTORING"}  # reasons to try again


def now():
    """Seconds on a clock that nobody can set, and that goes on while the machine sleeps."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def pause_after(failures):
    """5 ms, 10 ms five times, and then twice as long each time, up to 500 ms; less a random part."""
    longest = 0.005 if failures <= 1 else 0.01 * 2 ** min(6, max(0, failures - 6))
    return min(0.5, longest) * random.uniform(0.5, 1)


class Failed(Exception):
    """A call that was refused, or that nobody has answered: then the reason is OUTCOME_UNKNOWN."""

    def __init__(self, error):
        self.reason, self.answered, self.leader = "OUTCOME_UNKNOWN", False, ""
        status = dict(error.trailing_metadata() or ()).get("grpc-status-details-bin", b"")
        for detail in status_pb2.Status.FromString(status).details:
            info, leader = error_details_pb2.ErrorInfo(), pb.Leader()
            if detail.Unpack(info) and info.domain == "leasenode":
                self.reason, self.answered = info.reason, True
            elif detail.Unpack(leader):
                self.leader = leader.api_addr
        super().__init__(f"{self.reason}: {error.details()}")


class Cluster:
    """The nodes, and which one to ask next: the leader, unless it has not answered lately."""

    def __init__(self, addresses):
        self.addresses, self.leader, self.lock = addresses, "", threading.Lock()
        self.stubs, self.silent = {}, {}  # silent: until when to avoid an address, and how long next time

    def pick(self, use):
        """Returns an address and its stub. Each use has its own connections."""
        with self.lock:
            known = [self.leader, *self.addresses] if self.leader else self.addresses
            address = next((a for a in known if self.silent.get(a, (0, 1))[0] <= now()), known[0])
            if (address, use) not in self.stubs:
                channel = grpc.insecure_channel(address, list(CHANNEL.items()))  # secure_channel for TLS
                self.stubs[address, use] = LeaseServiceStub(channel)
            return address, self.stubs[address, use]

    def note(self, address, leader, answered=True):
        with self.lock:
            self.leader = leader
            self.addresses = self.addresses[1:] + self.addresses[:1]
            if answered:
                self.silent.pop(address, None)
            else:
                avoid = self.silent.get(address, (0, 1))[1]
                self.silent[address] = now() + avoid, min(60, 2 * avoid)

    def call(self, method, request, seconds):
        """Tries a call until it is answered. Returns the answer, and when that try was sent."""
        end = now() + seconds
        for failures in itertools.count(1):
            address, stub = self.pick("calls")
            sent = now()
            try:
                response = getattr(stub, method)(request, timeout=max(0.05, min(2, (end - sent) / 3)))
                self.note(address, response.leader.api_addr or address)
                return response.answer, sent
            except grpc.RpcError as error:
                failed = Failed(error)
            pause = pause_after(failures)
            self.note(address, failed.leader, failed.answered)
            if failed.reason not in PASSING or now() + pause > end:
                raise failed
            time.sleep(pause)


class Lease:
    """A key that this process owns while held() says so. It is renewed until it is over."""

    def __init__(self, cluster, answer, sent, ttl):
        self.cluster, self.ttl, self.over = cluster, ttl, threading.Event()
        self.key, self.owner, self.epoch = answer.record.key, answer.record.owner, answer.record.epoch
        self.end = sent + min(answer.remaining_ms / 1000, ttl)  # counted from the sending
        self.renewals = threading.Thread(target=self.renew, args=[sent], daemon=True)
        self.renewals.start()

    def remaining(self):
        """How long it is held without a renewal. It stops a margin early: a fifth of the ttl."""
        return 0 if self.over.is_set() else max(0, self.end - self.ttl / 5 - now())

    def held(self):
        return self.remaining() > 0

    def renew(self, sent):
        ttl_ms = int(self.ttl * 1000)
        request = pb.RenewRequest(key=self.key, owner=self.owner, epoch=self.epoch, ttl_ms=ttl_ms)
        due = sent + self.ttl / 3
        while not self.over.wait(max(0, min(1, due - now()))):  # a timer stands still in a suspend
            if now() < due:
                continue
            left = self.remaining() or self.ttl / 5
            try:
                answer, sent = self.cluster.call("Renew", request, left)
                self.end = max(self.end, sent + min(answer.remaining_ms / 1000, self.ttl))
                due = sent + self.ttl / 3 * random.uniform(0.9, 1.1)
            except Failed as failed:  # it is held until its end all the same, unless it is lost
                if failed.reason == "LEASE_LOST":
                    self.over.set()
                due = now() + max(0.02, min(1, left / 8))

    def release(self):
        """Gives the key back. Call it when the work has stopped."""
        self.over.set()
        self.renewals.join()  # one request at a time
        request = pb.ReleaseRequest(key=self.key, owner=self.owner, epoch=self.epoch)
        try:
            self.cluster.call("Release", request, max(1, self.end - now()))
        except Failed:
            pass  # it was over before, or ends by itself


class Poll:
    """A call of a wait. The lease counts from the sending of the one that is granted."""

    def __init__(self, cluster, request, results):
        self.request_id = request.request_id
        self.address, stub = cluster.pick("polls")
        self.sent = now()
        self.call = stub.Acquire.future(request, timeout=request.wait_ms / 1000 + 2)
        self.call.add_done_callback(lambda _: results.put(self))


def acquire(cluster, key, owner, ttl):
    """Waits in the queue for the key, and returns its lease."""
    request = pb.AcquireRequest(key=key.encode(), owner=owner.encode(), ttl_ms=int(ttl * 1000))
    began, due, failures, polls, results = now(), 0, 0, [], queue.SimpleQueue()
    while True:
        if now() >= due:  # send the next poll while the one before it is open
            request.request_id = request.request_id or uuid.uuid4().hex.encode()
            request.wait_ms = int(1000 * min(ttl / 4, 10))
            request.waited_ms = int(1000 * min(600, now() - began))
            due = now() + request.wait_ms / 1000 * 0.75
            polls = [p for p in polls if not p.call.done()] + [Poll(cluster, request, results)]
        try:
            poll = results.get(timeout=max(0, due - now()))
        except queue.Empty:
            continue
        if poll.request_id != request.request_id:  # abandoned: its grant was released or lost
            continue
        if not poll.call.exception():
            lease = Lease(cluster, poll.call.result().answer, poll.sent, ttl)
            if lease.held():
                for other in polls:
                    other.call.cancel()
                return lease
            lease.release()  # the answer came too late
            request.request_id, due = b"", 0
            continue
        failed = Failed(poll.call.exception())
        cluster.note(poll.address, failed.leader, failed.answered)
        if failed.reason == "LEASE_HELD":
            failures = 0
        elif failed.reason == "LEASE_LOST":  # granted, the answer lost, and over: nobody held it
            request.request_id, due = b"", 0
        elif failed.reason not in PASSING:
            raise failed
        elif poll is polls[-1]:  # or else there is a newer one
            failures += 1
            due = now() + pause_after(failures)


def watch(cluster, prefix):
    """Yields events and records. After "reset" comes a listing: forget what came before."""
    position, failures = None, 0
    while True:
        listing, events = position is None, []
        address, stub = cluster.pick("watches")
        stream = stub.Watch(pb.WatchRequest(prefix=prefix.encode(), sync=listing, after=position))
        silence = threading.Timer(min(15, 3 + failures), stream.cancel)
        silence.start()
        try:
            for message in stream:
                silence.cancel()
                if listing:
                    yield "reset", None
                listing, failures = False, 0
                yield from (("listed", record) for record in message.records)
                events += [(event.event, event.record) for event in message.events]
                if message.HasField("position"):  # or else more of the same log entry is to come
                    yield from events
                    position, events = message.position, []
                silence = threading.Timer(15, stream.cancel)
                silence.start()
        except grpc.RpcError as error:
            failed = Failed(error)
        finally:
            silence.cancel()
            stream.cancel()
        cluster.note(address, failed.leader, failed.answered)
        if failed.reason == "COMPACTED":  # events are missing: list again
            position = None
        elif failed.reason not in PASSING | {"WATCH_TOO_SLOW", "EXHAUSTED"}:
            raise failed
        failures += 1
        time.sleep(pause_after(failures))


def main(key, owner, *nodes):
    cluster = Cluster(list(nodes))
    if owner == "watch":
        for event, record in watch(cluster, key):
            print(event, record and (record.key, record.owner, record.epoch), flush=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # which releases the lease
    while True:
        lease = acquire(cluster, key, owner, ttl=10)
        try:
            while lease.held():  # before each step
                # Send the epoch with each write, and have the store refuse a lower one than it has seen.
                print(f"{owner} works at epoch {lease.epoch}", flush=True)
                time.sleep(0.2)
            print(f"{owner} has stopped", flush=True)
        finally:
            lease.release()


if __name__ == "__main__":
    main(*sys.argv[1:])

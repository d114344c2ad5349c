"""A holder over gRPC: owns a key for as long as it can prove to, and works meanwhile.

The rules that it keeps, and why, are in docs/clients.md. In this folder:

    pip install grpcio grpcio-tools googleapis-common-protos
    python3 -m grpc_tools.protoc -I ../../api/leasepb --python_out=. --grpc_python_out=. lease.proto
    python3 holder.py orders/7 worker-1 127.0.0.1:7201 127.0.0.1:7202 127.0.0.1:7203

With "watch" in place of worker-1 it tells what happens to the keys that begin with orders/7.
It uses the cluster named by LEASENODE_CLUSTER_ID, or else the first one that responds.
LEASENODE_TLS_CA enables TLS, and LEASENODE_TOKEN_FILE then names the file with a token.
"""
import itertools, logging, os, pathlib, queue, random, signal, sys, threading, time, uuid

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
PASSING = {"UNAVAILABLE", "OUTCOME_UNKNOWN", "RESTORING", "WRONG_CLUSTER"}  # reasons to try again
CLUSTER_ID = "leasenode-cluster-id"  # a header of requests and responses


def now():
    """Seconds on a clock that nobody can set, and that goes on while the machine sleeps."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def pause_after(failures):
    """5 ms, 10 ms five times, and then twice as long each time, up to 500 ms; less a random part."""
    longest = 0.005 if failures <= 1 else 0.01 * 2 ** min(6, max(0, failures - 6))
    return min(0.5, longest) * random.uniform(0.5, 1)


class Failed(Exception):
    """A call that was refused, or that nobody has answered: then the reason is OUTCOME_UNKNOWN."""

    def __init__(self, reason, message):
        super().__init__(f"{reason}: {message}")
        self.reason = reason


class Pin:
    """The one cluster that a client uses. A restore replaces it with a new Pin."""

    def __init__(self, cluster_id):
        self.id, self.index = cluster_id, 0  # the highest log index that it has reported
        self.rolled_back = ""  # describes the rollback; never cleared, even if the index catches up


def connect(address):
    ca, token = os.environ.get("LEASENODE_TLS_CA"), os.environ.get("LEASENODE_TOKEN_FILE")
    if not ca:
        return grpc.insecure_channel(address, list(CHANNEL.items()))
    credentials = grpc.ssl_channel_credentials(pathlib.Path(ca).read_bytes())
    if token:
        def authorize(_, send):  # Tokens expire, so each call reads the file.
            send([("authorization", f"Bearer {pathlib.Path(token).read_text().strip()}")], None)
        credentials = grpc.composite_channel_credentials(credentials, grpc.metadata_call_credentials(authorize))
    return grpc.secure_channel(address, credentials, list(CHANNEL.items()))


class Cluster:
    """The nodes, and which one to ask next: the leader, unless it has not answered lately."""

    def __init__(self, addresses, cluster_id=""):
        self.pin, self.replaced = Pin(cluster_id), set()
        self.latency = 0  # of the latest successful call
        self.addresses, self.leader, self.lock = addresses, "", threading.Lock()
        self.stubs, self.silent = {}, {}  # silent: until when to avoid an address, and how long next time

    def pick(self, use):
        """Returns an address and its stub. Each use has its own connections."""
        with self.lock:
            known = [self.leader, *self.addresses] if self.leader else self.addresses
            address = next((a for a in known if self.silent.get(a, (0, 1))[0] <= now()), known[0])
            if (address, use) not in self.stubs:
                self.stubs[address, use] = LeaseServiceStub(connect(address))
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

    def follow(self, expected, actual, successor, **_):
        """Follows a restore forward, never back. Returns whether actual is the pinned cluster now."""
        with self.lock:
            if successor == "true" and expected == self.pin.id and actual not in self.replaced:
                self.replaced.add(expected)
                self.pin = Pin(actual)
            return actual == self.pin.id

    def call(self, method, request, seconds):
        """Tries a call until it is answered. Returns the answer, and when that try was sent."""
        end, timeout = now() + seconds, max(min(2, seconds / 3), 2 * self.latency)
        for failures in itertools.count(1):
            attempt = Attempt(self, "calls", method, request, max(0.05, min(timeout, end - now())))
            pause = pause_after(failures)
            try:
                answer = attempt.result().answer
                self.latency = now() - attempt.sent
                return answer, attempt.sent
            except Failed as failed:
                timeout = max(timeout, 2 * (now() - attempt.sent))  # the cluster may only be slow
                if failed.reason not in PASSING or now() + pause > end:
                    raise
            time.sleep(pause)


class Attempt:
    """One request to one node. A lease counts from the sending of the attempt that succeeds."""

    def __init__(self, cluster, use, method, request, timeout):
        self.cluster, self.pin = cluster, cluster.pin
        self.floor = self.pin.index  # read before sending: concurrent responses arrive in any order
        self.probe = bool(self.pin.rolled_back)
        if self.probe:  # change nothing there, and only find out whether a restore has replaced it
            method, request, timeout = "Get", pb.GetRequest(key=b"any"), 2
        self.address, stub = cluster.pick(use)
        start = stub.Watch if method == "Watch" else getattr(stub, method).future
        self.sent = now()
        self.call = start(request, timeout=timeout, metadata=[(CLUSTER_ID, self.pin.id)] if self.pin.id else [])

    def result(self):
        """Waits for the response. Raises Failed if there is none that can be used."""
        try:
            response = self.call.result()
        except grpc.RpcError as error:
            self.fail(error)
        self.verify(response.leader.applied_index)
        self.cluster.note(self.address, response.leader.api_addr or self.address)
        return response

    def messages(self):
        """Like result, for the messages of a watch."""
        if self.probe:
            self.result()  # always raises
        try:
            for message in self.call:
                self.verify()
                yield message
        except grpc.RpcError as error:
            self.fail(error)

    def verify(self, index=0, trailers=()):
        """Raises Failed if the response comes from another cluster, or from one that was rolled back."""
        pin, actual = self.pin, dict([*(self.call.initial_metadata() or ()), *trailers]).get(CLUSTER_ID, "")
        with self.cluster.lock:
            pin.id = pin.id or actual
            foreign = pin is not self.cluster.pin or actual not in ("", pin.id)
            if index and not foreign:
                if index < self.floor:
                    pin.rolled_back = f"cluster {pin.id} went back from log index {self.floor} to {index}: restore it"
                pin.index = max(pin.index, index)
        if foreign:
            self.cluster.note(self.address, "", answered=False)
            raise Failed("OUTCOME_UNKNOWN", f"expected a response from cluster {self.cluster.pin.id}, not {actual or pin.id}")
        if pin.rolled_back:
            self.cluster.note(self.address, "")  # another address may lead to the restored cluster
            raise Failed("ROLLED_BACK", pin.rolled_back)

    def fail(self, error):
        """Raises the Failed for an error of gRPC."""
        info, leader, trailers = error_details_pb2.ErrorInfo(), pb.Leader(), error.trailing_metadata() or ()
        for detail in status_pb2.Status.FromString(dict(trailers).get("grpc-status-details-bin", b"")).details:
            detail.Unpack(info) or detail.Unpack(leader)
        answered = info.domain == "leasenode"
        reason = info.reason if answered else "OUTCOME_UNKNOWN"
        if reason != "WRONG_CLUSTER":
            self.verify(trailers=trailers)
            self.cluster.note(self.address, leader.api_addr, answered)
        elif self.cluster.follow(**info.metadata):
            reason = "UNAVAILABLE"
            self.cluster.note(self.address, self.address)
        else:
            self.cluster.note(self.address, "", answered=self.probe)  # a probe has to keep asking all nodes
        raise Failed(reason, error.details())


class Lease:
    """A key that this process owns while held() says so. It is renewed until it is over."""

    def __init__(self, granted, answer, ttl):
        self.cluster, self.pin, sent = granted.cluster, granted.pin, granted.sent
        self.ttl, self.over = ttl, threading.Event()
        self.failure = None  # the error of the latest renewal, if it failed
        self.key, self.owner, self.epoch = answer.record.key, answer.record.owner, answer.record.epoch
        self.end = sent + min(answer.remaining_ms / 1000, ttl)  # counted from the sending
        self.renewals = threading.Thread(target=self.renew, args=[sent], daemon=True)
        self.renewals.start()

    def remaining(self):
        """How long it is held without a renewal. It stops a margin early: a fifth of the ttl."""
        return 0 if self.over.is_set() or self.pin.rolled_back else max(0, self.end - self.ttl / 5 - now())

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
                self.failure = None
            except Failed as failed:  # it is held until its end all the same, unless it is lost
                self.failure = failed
                if failed.reason in ("LEASE_LOST", "ROLLED_BACK"):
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


def acquire(cluster, key, owner, ttl):
    """Waits in the queue for the key, and returns its lease. After a rollback, waits for a restore."""
    request = pb.AcquireRequest(key=key.encode(), owner=owner.encode(), ttl_ms=int(ttl * 1000))
    began, due, failures, polls, results = now(), 0, 0, [], queue.SimpleQueue()
    while True:
        if now() >= due:  # send the next poll while the one before it is open
            request.request_id = request.request_id or uuid.uuid4().hex.encode()
            request.wait_ms = int(1000 * min(ttl / 4, 10))
            request.waited_ms = int(1000 * min(600, now() - began))
            due = now() + request.wait_ms / 1000 * 0.75
            poll = Attempt(cluster, "polls", "Acquire", request, request.wait_ms / 1000 + min(30, 2 + failures))
            poll.call.add_done_callback(lambda _, done=(poll, request.request_id): results.put(done))
            polls = [p for p in polls if not p.call.done()] + [poll]
        try:
            poll, request_id = results.get(timeout=max(0, due - now()))
        except queue.Empty:
            continue
        if request_id != request.request_id:  # abandoned: its grant was released or lost
            continue
        try:
            lease = Lease(poll, poll.result().answer, ttl)
        except Failed as error:
            failed = error
        else:
            if lease.held():
                for other in polls:
                    other.call.cancel()
                return lease
            lease.release()  # the answer came too late
            request.request_id, due = b"", 0
            continue
        if failed.reason in ("WRONG_CLUSTER", "ROLLED_BACK"):
            logging.warning("%s: %s", poll.address, failed)
        if failed.reason == "LEASE_HELD":
            failures = 0
        elif failed.reason == "LEASE_LOST":  # granted, the answer lost, and over: nobody held it
            request.request_id, due = b"", 0
        elif failed.reason not in PASSING | {"ROLLED_BACK"}:
            raise failed
        elif poll is polls[-1]:  # or else there is a newer one
            failures += 1
            due = now() + pause_after(failures)


def watch(cluster, prefix):
    """Yields events and records. After "reset" comes a listing: forget what came before."""
    position, failures = None, 0
    while True:
        listing, events = position is None, []
        request = pb.WatchRequest(prefix=prefix.encode(), sync=listing, after=position)
        attempt = Attempt(cluster, "watches", "Watch", request, None)
        stream = attempt.call
        silence = threading.Timer(min(15, 3 + failures), stream.cancel)
        silence.start()
        try:
            for message in attempt.messages():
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
        except Failed as error:
            failed = error
        finally:
            silence.cancel()
            stream.cancel()
        if failed.reason == "COMPACTED" or position and position.cluster_id != cluster.pin.id:
            position = None  # events are missing, or a restore has replaced the cluster: list again
        elif failed.reason == "WRONG_CLUSTER":
            logging.warning("%s: %s", attempt.address, failed)
        elif failed.reason not in PASSING | {"WATCH_TOO_SLOW", "EXHAUSTED"}:
            raise failed
        failures += 1
        time.sleep(pause_after(failures))


def main(key, owner, *nodes):
    cluster = Cluster(list(nodes), os.environ.get("LEASENODE_CLUSTER_ID", ""))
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
            logging.warning("%s", lease.pin.rolled_back or lease.failure or "the lease has expired")
        finally:
            lease.release()


if __name__ == "__main__":
    main(*sys.argv[1:])

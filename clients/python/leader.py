"""Leader election over HTTP: of all processes that run this, one at a time does the work.

    python3 leader.py orders/leader worker-1 http://127.0.0.1:7401 http://127.0.0.1:7402
"""
import http.client, itertools, json, os, ssl, sys, time, urllib.error, urllib.request, uuid

KEY, OWNER, *NODES = sys.argv[1:]
TTL, MARGIN = 10.0, 2.0  # In seconds. The margin has to cover one step of the work.
nodes = itertools.cycle(NODES)  # Any node will do: it passes on to the leader of the cluster.
cluster = os.environ.get("LEASENODE_CLUSTER_ID", "")  # By default, the first one that responds.
highest, rolled_back, replaced = 0, "", set()
timeout, tls = 2.0, ssl.create_default_context(cafile=os.environ.get("LEASENODE_TLS_CA"))


def now():
    # Trap: time.time() can be set, and on Linux time.monotonic() stands still in a suspend.
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def check_cluster(headers, error):
    """Pins the cluster, follows a restore (never back), and detects a rollback."""
    global cluster, highest, rolled_back
    cluster = cluster or headers.get("Leasenode-Cluster-Id", "")
    if error.get("reason") == "WRONG_CLUSTER":
        if error["metadata"]["successor"] == "true" and error["metadata"]["actual"] not in replaced:
            replaced.add(cluster)
            cluster, highest, rolled_back = error["metadata"]["actual"], 0, ""
        print(error["message"], file=sys.stderr)
    index = int(headers.get("Leasenode-Index", highest))
    if index < highest:  # Trap: it can repeat epochs, even after its index has caught up.
        rolled_back = f"cluster {cluster} went back from log index {highest} to {index}: restore it"
        print(rolled_back, file=sys.stderr)
    highest = index


def call(operation, **request):
    """Returns the epoch and until when to act on it, or the reason why not and 0."""
    global timeout
    sent = now()  # Trap: the lease counts from the sending, and not from the answer.
    body = json.dumps({"key": KEY, "owner": OWNER, **request}).encode()
    if rolled_back:  # Change nothing there. Only find out whether a restore has replaced it.
        operation, body = "status", None
    post = urllib.request.Request(f"{next(nodes)}/v1/{operation}", body, {"Content-Type": "application/json"})
    if cluster:  # Trap: an address can lead to another cluster, which grants the same epochs.
        post.add_header("Leasenode-Cluster-Id", cluster)
    if post.type == "https" and (path := os.environ.get("LEASENODE_TOKEN_FILE")):
        with open(path) as token:  # Trap: tokens expire, so read the file for each call.
            post.add_unredirected_header("Authorization", f"Bearer {token.read().strip()}")
    try:
        try:
            response = urllib.request.urlopen(post, context=tls, timeout=timeout + request.get("wait_ms", 0) / 1000)
        except urllib.error.HTTPError as refusal:
            response = refusal
        with response:
            answer = json.load(response)
        if "wait_ms" not in request:
            timeout = max(2.0, min(TTL, 2 * (now() - sent)))
        check_cluster(response.headers, answer.get("error", {}))
        if rolled_back:
            return "ROLLED_BACK", 0
        if "error" in answer:
            return answer["error"]["reason"], 0
        # Trap: a repeated request gets what is left of the lease, and not the whole ttl.
        return answer["epoch"], sent + answer["remaining_ms"] / 1000 - MARGIN
    except (OSError, ValueError, KeyError, TypeError, AttributeError, http.client.HTTPException):
        if now() - sent >= timeout:  # Trap: with a fixed timeout, a slow cluster never succeeds.
            timeout = min(TTL, 2 * timeout)
        return "OUTCOME_UNKNOWN", 0  # Trap: no answer, or that of a proxy. It may have been done.


def acquire():
    attempt, began = str(uuid.uuid4()), now()
    while True:
        # Trap: without the same request_id, a lost answer leaves a lease that nobody knows of.
        # (For a fair turn, send the next request while the one before it still waits.)
        waited = min(600_000, int(1000 * (now() - began)))
        epoch, until = call("acquire", ttl_ms=int(TTL * 1000), request_id=attempt, wait_ms=2000, waited_ms=waited)
        if now() < until:
            return epoch, until
        if until or epoch == "LEASE_LOST":  # It was granted, and is of no use any more.
            attempt = str(uuid.uuid4())
        elif epoch in ("INVALID", "FORBIDDEN", "UNAUTHENTICATED"):
            sys.exit(f"cannot acquire {KEY}: {epoch}")
        elif epoch != "LEASE_HELD":  # That has waited in line already.
            time.sleep(0.2)


def work(epoch):
    # Trap: the process can be stopped right here. So send the epoch with each write, and have the
    # store refuse a lower one than it has seen. It is a string: a float would not be exact.
    print(f"{OWNER} works at epoch {epoch}", flush=True)
    time.sleep(0.2)


while True:
    epoch, until = acquire()
    try:
        while now() < until:  # Trap: look at the clock before each step. A timer may be late.
            work(epoch)
            if until - now() < (TTL - MARGIN) * 2 / 3:
                # Trap: a renewal that fails ends nothing before its time. These two do.
                reason, later = call("renew", epoch=epoch, ttl_ms=int(TTL * 1000))
                until = 0 if reason in ("LEASE_LOST", "ROLLED_BACK") else max(until, later)
        print(f"{OWNER} has stopped", flush=True)
    finally:
        call("release", epoch=epoch)  # Trap: only when the work has stopped.

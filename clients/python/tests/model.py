"""A model of the cluster's HTTP API for test_model.py. It shares no code with the client.

It follows docs/spec/session.pml. Times are milliseconds on the test's clock.
"""

from dataclasses import dataclass, field


@dataclass(eq=False)
class Session:
    id: int
    ttl: int
    until: float = 0
    detached: list = field(default_factory=list)  # every key that has left, in order
    acknowledged: int = 0


@dataclass(eq=False)
class Grant:
    key: str
    owner: str
    epoch: int
    own_until: float
    session: Session | None = None
    revoked: bool = False  # evicted or released, so it cannot be renewed
    # The end that it had when another client freed its key, which the holder cannot foresee.
    grace: float = 0

    @property
    def end(self):
        return max(self.own_until, self.session.until) if self.session else self.own_until

    def detach(self):
        if self.session:
            self.own_until = self.end
            self.session.detached.append(self.key)
            self.session = None

    def revoke(self, latest_end):
        self.detach()
        self.own_until = min(self.own_until, latest_end)
        self.revoked = True


def rejection(reason, record=None):
    return {"error": {"reason": reason, "message": "model", "metadata": {}, "record": record}}


class Cluster:
    """fault() says whether to do something rare, and seen counts the interesting states."""

    def __init__(self, *, clock, fault, seen, page_size, first_epoch):
        self.grants = {}  # by epoch, which is unique across keys
        self.sessions = {}
        self.forbidden = set()  # the grants whose renewals are rejected
        self._clock = clock
        self._fault = fault
        self._seen = seen
        self._page_size = page_size
        self._first_epoch = first_epoch
        self._latest = {}  # by key
        self._requests = {}  # by request ID

    def apply(self, path, body):
        match path:
            case "acquire":
                return self.acquire(body)
            case "renew-batch":
                return {"results": [self._renew(item) for item in body["renewals"]]}
            case "release-batch":
                return {"results": [self._release(item) for item in body["releases"]]}
            case "open-session":
                session = Session(self._first_epoch + len(self.sessions), body["ttl_ms"])
                self.sessions[session.id] = session
                return self._extend(session)
            case "renew-session":
                return self._renew_session(body)
        raise AssertionError(f"the model has no {path}")

    def acquire(self, body):
        key = body["key"]
        if grant := self._requests.get(body["request_id"]):
            self._seen["repeated acquire"] += 1
            return self._record(grant) if self.live(grant) else self._lost(grant)
        if key in self._latest and self._latest[key].end > self._clock():
            return rejection("LEASE_HELD", self._record(self._latest[key]))
        epoch = self._first_epoch + len(self.grants)
        grant = Grant(key, body["owner"], epoch, self._until(body["ttl_ms"]))
        self.grants[epoch] = self._latest[key] = self._requests[body["request_id"]] = grant
        return self._record(grant)

    def live(self, grant):
        return not grant.revoked and grant.end > self._clock()

    def _until(self, ttl):
        """Only the remaining time in a response is guaranteed, and not the requested TTL."""
        return self._clock() + (ttl / 2 if self._fault() else ttl)

    def _record(self, grant):
        return {
            "key": grant.key,
            "owner": grant.owner,
            "epoch": str(grant.epoch),
            "remaining_ms": max(0, int(grant.end - self._clock())),
            "forgotten_at_epoch": "0",
            "evicted": grant.revoked,
            "attributes": {},
            "session": str(grant.session.id if grant.session else 0),
        }

    def _lost(self, grant):
        return rejection("LEASE_LOST", self._record(self._latest[grant.key]))

    def _renew(self, item):
        grant = self.grants[int(item["epoch"])]
        if grant in self.forbidden:
            return rejection("FORBIDDEN")
        if self._fault():  # a response for another grant
            other = {"epoch": str(grant.epoch + 1), "remaining_ms": item["ttl_ms"]}
            return {"lease": self._record(grant) | other}
        if not self.live(grant):
            return self._lost(grant)
        grant.own_until = max(grant.own_until, self._until(item["ttl_ms"]))
        session = self.sessions.get(int(item["session"]))
        attaches = session and session is not grant.session and session.until > self._clock()
        if attaches and not self._fault():
            grant.detach()
            grant.session = session
        return {"lease": self._record(grant)}

    def _release(self, item):
        grant = self.grants[int(item["epoch"])]
        grant.revoke(self._clock() + item["keep_ms"])
        return {"lease": self._record(grant)}

    def _renew_session(self, body):
        for item in body["releases"]:
            self._seen["carried release"] += self.live(self.grants[int(item["epoch"])])
            self._release(item)
        session = self.sessions[int(body["session"])]
        if session.until <= self._clock():
            self._seen["expired session"] += 1
            return rejection("SESSION_LOST")
        acknowledged = min(int(body["acknowledged"]), len(session.detached))
        session.acknowledged = max(session.acknowledged, acknowledged)
        self._seen["gap"] += session.acknowledged > acknowledged
        if self._fault():  # one more lease leaves, perhaps while the holder is reading pages
            for grant in [g for g in self.grants.values() if g.session is session][:1]:
                grant.detach()
        return self._extend(session)

    def _extend(self, session):
        session.until = max(session.until, self._until(session.ttl))
        backlog = session.detached[session.acknowledged :]
        self._seen["several pages"] += len(backlog) > self._page_size
        return {
            "session": str(session.id),
            "remaining_ms": int(session.until - self._clock()),
            "detachments": str(len(session.detached)),
            "acknowledged": str(session.acknowledged),
            "detached": backlog[: self._page_size],
        }

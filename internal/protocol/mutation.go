package protocol

import (
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Operations that have no event and appear in no history. They continue the values of [lease.Op], and are part of
// the log format.
const (
	// OpOpenSession and OpRenewSession apply to a [lease.Session], and have no key.
	OpOpenSession  lease.Op = 8
	OpRenewSession lease.Op = 9
	// OpDetach detaches a lease from the caller's session, which then no longer extends it. The leader proposes it
	// if the access policy no longer lets the caller hold the key.
	OpDetach lease.Op = 10
)

// RetireIdle retires a key that has been free for at least a minute, unless it is permanent. The leader uses it for
// automatic cleanup. Its value is part of the log format.
const RetireIdle lease.Mode = 3

// Mutation is an operation on one record or session, in the form in which it is validated,
// forwarded and logged. Unused fields are zero.
type Mutation struct {
	Op    lease.Op
	Key   string
	Owner string
	// Epoch identifies the lease to renew, release, forget or evict.
	Epoch uint64
	// TTL is the duration requested by an acquire or renew, or for a new session.
	TTL time.Duration
	// Keep is the delay of a release; see [lease.ReleaseRequest.Keep].
	Keep time.Duration
	// RequestID is the idempotency key of an acquire. It may be empty.
	RequestID string
	// Attributes are stored by an acquire. Do not modify the map.
	Attributes map[string]string
	// Quota limits an acquire whose key has its prefix; nil for none. The leader sets it from its
	// policy, and clients cannot send it. Read only.
	Quota *PrefixQuota
	// Mode selects the variant of an evict or retire.
	Mode lease.Mode
	// By names the operator of an evict or retire, for the history.
	By string
	// Session is the session to renew or to detach from, or that of a [lease.RenewRequest].
	Session lease.SessionID
	// Acknowledged is [lease.RenewSessionRequest.Acknowledged].
	Acknowledged uint64
	// Identity is the authenticated caller of a mutation that opens or names a session. The leader sets it, and
	// clients cannot send it.
	Identity string
	// SessionQuota limits the unexpired sessions of Identity; 0 for no limit. The leader sets this too.
	SessionQuota uint64
}

// PrefixQuota limits what is stored under a key prefix. A limit of 0 is no limit.
type PrefixQuota struct {
	Prefix string
	// Keys limits the keys that have a record, whether they are held or not.
	Keys uint64
	// AttributeBytes limits the names and values of the attributes of each key.
	AttributeBytes uint64
}

// Request is a request that is one [Mutation].
type Request interface {
	lease.AcquireRequest | lease.RenewRequest | lease.ReleaseRequest | lease.ForgetRequest | lease.EvictRequest |
		lease.OpenSessionRequest | lease.RenewSessionRequest
}

// MutationOf returns req as a mutation. That of a session's renewal omits its releases.
func MutationOf[R Request](req R) Mutation {
	switch r := any(req).(type) {
	case lease.AcquireRequest:
		return Mutation{
			Op:         lease.OpAcquire,
			Key:        r.Key,
			Owner:      r.Owner,
			TTL:        r.TTL,
			RequestID:  r.RequestID,
			Attributes: r.Attributes,
		}
	case lease.RenewRequest:
		return Mutation{Op: lease.OpRenew, Key: r.Key, Owner: r.Owner, Epoch: r.Epoch, TTL: r.TTL, Session: r.Session}
	case lease.ReleaseRequest:
		return Mutation{Op: lease.OpRelease, Key: r.Key, Owner: r.Owner, Epoch: r.Epoch, Keep: r.Keep}
	case lease.ForgetRequest:
		return Mutation{Op: lease.OpForget, Key: r.Key, Owner: r.Owner, Epoch: r.Epoch}
	case lease.EvictRequest:
		return Mutation{Op: lease.OpEvict, Key: r.Key, Epoch: r.Epoch, Mode: r.Mode, By: r.By}
	case lease.OpenSessionRequest:
		return Mutation{Op: OpOpenSession, Owner: r.Owner, TTL: r.TTL}
	case lease.RenewSessionRequest:
		return Mutation{Op: OpRenewSession, Session: r.Session, Owner: r.Owner, Acknowledged: r.Acknowledged}
	}
	panic("protocol: a type of Request has no mutation")
}

// RetireMutations returns r as a mutation for each key.
func RetireMutations(r lease.RetireRequest) []Mutation {
	mutations := make([]Mutation, len(r.Keys))
	for i, key := range r.Keys {
		mutations[i] = Mutation{Op: lease.OpRetire, Key: key, Mode: r.Mode, By: r.By}
	}
	return mutations
}

// Outcome is the result of a [Mutation]. Exactly one field is set.
type Outcome struct {
	Result lease.Result
	// Session replaces Result for a mutation that opens or renews a session.
	Session *lease.SessionResult
	Err     error
}

// One page of [lease.SessionResult.Detached] has at most MaxDetachedKeys keys, with MaxDetachedBytes in
// total. A store may return smaller pages.
const (
	MaxDetachedKeys  = 10_000
	MaxDetachedBytes = 512 << 10
)

// InstantFromMillis is the inverse of [lease.Instant.Millis].
func InstantFromMillis(ms int64) lease.Instant {
	return lease.Instant(ms) * lease.Instant(time.Millisecond)
}

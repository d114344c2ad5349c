package wire

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// MaxRequestBytes is the size of the largest request that a server reads.
const MaxRequestBytes = 1 << 20

// MaxStreamCallBytes is the size of the largest request on a call stream. A larger one would
// delay the others.
const MaxStreamCallBytes = 16 << 10

// MaxResponseBytes limits a response. The largest is for a full batch with the maximum attributes
// in each record.
const MaxResponseBytes = 16 << 20

// ErrRequestTooLarge returns the error for a request of more than [MaxRequestBytes].
func ErrRequestTooLarge() error {
	return &lease.ExhaustedError{Resource: "bytes in a request", Limit: MaxRequestBytes}
}

// AcquireToProto converts r, or returns an [*lease.InvalidError].
func AcquireToProto(r lease.AcquireRequest) (*leasepb.AcquireRequest, error) {
	if err := protocol.MutationOf(r).Validate(); err != nil {
		return nil, err
	}
	return &leasepb.AcquireRequest{
		Key:        r.Key,
		Owner:      r.Owner,
		TtlMs:      int32(r.TTL.Milliseconds()),
		Attributes: r.Attributes,
		RequestId:  r.RequestID,
	}, nil
}

// AcquireFromProto converts p, or returns an [*lease.InvalidError].
func AcquireFromProto(p *leasepb.AcquireRequest) (protocol.Mutation, error) {
	m := protocol.Mutation{
		Op:         lease.OpAcquire,
		Key:        p.GetKey(),
		Owner:      p.GetOwner(),
		RequestID:  p.GetRequestId(),
		Attributes: p.GetAttributes(),
	}
	var err error
	m.TTL, err = protocol.TTLFromMillis(int64(p.GetTtlMs()))
	if err != nil {
		return protocol.Mutation{}, err
	}
	return m, m.Validate()
}

// PollToProto converts an acquire that may wait for its key, or returns an [*lease.InvalidError]. A client
// waits with a series of such requests, called polls. Wait is how long this poll may wait, and Waited is how
// long the earlier ones have. Both are rounded down to milliseconds.
func PollToProto(p protocol.Poll) (*leasepb.AcquireRequest, error) {
	m := p.Mutation
	req, err := AcquireToProto(lease.AcquireRequest{
		Key:        m.Key,
		Owner:      m.Owner,
		TTL:        m.TTL,
		RequestID:  m.RequestID,
		Attributes: m.Attributes,
	})
	if err != nil {
		return nil, err
	}

	req.WaitMs = clampMillis(p.Wait.Milliseconds())
	req.WaitedMs = clampMillis(p.Waited.Milliseconds())
	return req, nil
}

// PollFromProto converts p, or returns an [*lease.InvalidError]. Wait is 0 if p does not wait.
func PollFromProto(p *leasepb.AcquireRequest) (protocol.Poll, error) {
	m, err := AcquireFromProto(p)
	if err != nil {
		return protocol.Poll{}, err
	}
	if p.GetWaitMs() == 0 && p.GetWaitedMs() == 0 {
		return protocol.Poll{Mutation: m}, nil
	}

	poll := protocol.Poll{Mutation: m}
	poll.Wait, err = waitFromMillis("wait", p.GetWaitMs())
	if err != nil {
		return protocol.Poll{}, err
	}

	poll.Waited, err = waitFromMillis("waited", p.GetWaitedMs())
	if err != nil {
		return protocol.Poll{}, err
	}
	return poll, poll.Validate()
}

// waitFromMillis rejects a duration that is out of range. [protocol.Poll.Validate] checks the other
// limits.
func waitFromMillis(field string, ms int32) (time.Duration, error) {
	if ms < 0 || int64(ms) > lease.MaxWait.Milliseconds() {
		return 0, &lease.InvalidError{
			Field:   field,
			Problem: fmt.Sprintf("%d ms is out of range", ms),
			Limit:   fmt.Sprintf("0 to %d", lease.MaxWait.Milliseconds()),
		}
	}
	return time.Duration(ms) * time.Millisecond, nil
}

// RenewToProto converts r, as [AcquireToProto] does.
func RenewToProto(r lease.RenewRequest) (*leasepb.RenewRequest, error) {
	if err := protocol.MutationOf(r).Validate(); err != nil {
		return nil, err
	}
	return &leasepb.RenewRequest{
		Key:     r.Key,
		Owner:   r.Owner,
		Epoch:   r.Epoch,
		TtlMs:   int32(r.TTL.Milliseconds()),
		Session: uint64(r.Session),
	}, nil
}

// RenewFromProto converts p, or returns an [*lease.InvalidError].
func RenewFromProto(p *leasepb.RenewRequest) (protocol.Mutation, error) {
	m := protocol.Mutation{
		Op:      lease.OpRenew,
		Key:     p.GetKey(),
		Owner:   p.GetOwner(),
		Epoch:   p.GetEpoch(),
		Session: lease.SessionID(p.GetSession()),
	}
	var err error
	m.TTL, err = protocol.TTLFromMillis(int64(p.GetTtlMs()))
	if err != nil {
		return protocol.Mutation{}, err
	}
	return m, m.Validate()
}

// ReleaseToProto converts r. To optionally names the waiting owner who gets the key next, and Keep delays the
// release.
func ReleaseToProto(r lease.ReleaseRequest) *leasepb.ReleaseRequest {
	return &leasepb.ReleaseRequest{
		Key:    r.Key,
		Owner:  r.Owner,
		Epoch:  r.Epoch,
		To:     r.To,
		KeepMs: clampMillis(millisUp(r.Keep)),
	}
}

// ReleaseFromProto converts p, or returns an [*lease.InvalidError]. It also validates the handoff
// target.
func ReleaseFromProto(p *leasepb.ReleaseRequest) (protocol.Mutation, error) {
	r := releaseFromProto(p)
	return protocol.MutationOf(r), protocol.ValidateRelease(r)
}

// BatchedReleaseFromProto is [ReleaseFromProto] for a release in a batch, which must not name
// a next owner.
func BatchedReleaseFromProto(p *leasepb.ReleaseRequest) (protocol.Mutation, error) {
	r := releaseFromProto(p)
	return protocol.MutationOf(r), protocol.ValidateReleaseInBatch(r)
}

func releaseFromProto(p *leasepb.ReleaseRequest) lease.ReleaseRequest {
	return lease.ReleaseRequest{
		Key:   p.GetKey(),
		Owner: p.GetOwner(),
		Epoch: p.GetEpoch(),
		To:    p.GetTo(),
		Keep:  time.Duration(p.GetKeepMs()) * time.Millisecond,
	}
}

// ForgetToProto converts r.
func ForgetToProto(r lease.ForgetRequest) *leasepb.ForgetRequest {
	return &leasepb.ForgetRequest{Key: r.Key, Owner: r.Owner, Epoch: r.Epoch}
}

// ForgetFromProto converts p, or returns an [*lease.InvalidError].
func ForgetFromProto(p *leasepb.ForgetRequest) (protocol.Mutation, error) {
	m := protocol.Mutation{Op: lease.OpForget, Key: p.GetKey(), Owner: p.GetOwner(), Epoch: p.GetEpoch()}
	return m, m.Validate()
}

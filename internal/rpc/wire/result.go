package wire

import (
	"cmp"
	"fmt"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

// Leader identifies the leader. The zero value means unknown.
type Leader struct {
	ID      string
	APIAddr string
}

// LeaderToProto converts l; nil if no leader is known.
func LeaderToProto(l Leader) *leasepb.Leader {
	if l == (Leader{}) {
		return nil
	}
	return &leasepb.Leader{Id: l.ID, ApiAddr: l.APIAddr}
}

// LeaderFromProto is the inverse of [LeaderToProto].
func LeaderFromProto(p *leasepb.Leader) Leader {
	return Leader{ID: p.GetId(), APIAddr: p.GetApiAddr()}
}

// MutationResultToProto converts the result of a mutation. It rounds the remaining time down,
// because a holder relies on it.
func MutationResultToProto(result lease.Result) *leasepb.Result {
	return resultToProto(result, millisDown(result.Remaining))
}

// ReadResultToProto converts the result of a read. It rounds the remaining time up, so that 0 means
// free.
func ReadResultToProto(result lease.Result) *leasepb.Result {
	return resultToProto(result, millisUp(result.Remaining))
}

func resultToProto(result lease.Result, remainingMs int64) *leasepb.Result {
	r := result.Record
	return &leasepb.Result{
		Key:              r.Key,
		Owner:            r.Owner,
		Epoch:            r.Epoch,
		LeaseUntilMs:     float64(r.LeaseUntil.Millis()),
		RemainingMs:      clampMillis(remainingMs),
		ForgottenAtEpoch: r.ForgottenAtEpoch,
		Attributes:       r.Attributes,
		Evicted:          r.Evicted,
		Session:          uint64(r.Session),
		NowMs:            float64(result.Now.Millis()),
		Changed:          result.Changed,
	}
}

// ResultFromProto is the inverse of [MutationResultToProto] and [ReadResultToProto]. A missing
// record or an out-of-range number is an error without a code.
func ResultFromProto(p *leasepb.Result) (lease.Result, error) { return resultFromProto(p, p) }

// resultMessage is a Result or BatchResult.
type resultMessage interface {
	GetNowMs() float64
	GetChanged() bool
}

// resultFromProto combines a lease with the other fields of its result. A Result has both in one message, so it
// is passed twice. A BatchResult has the lease in a nested message.
func resultFromProto(l leaseMessage, p resultMessage) (lease.Result, error) {
	record, remaining, leaseErr := leaseFromProto(l)
	now, nowErr := instantFromProto("now_ms", p.GetNowMs())
	if err := cmp.Or(leaseErr, nowErr); err != nil {
		return lease.Result{}, fmt.Errorf("malformed result: %w", err)
	}
	return lease.Result{Record: record, Now: now, Remaining: remaining, Changed: p.GetChanged()}, nil
}

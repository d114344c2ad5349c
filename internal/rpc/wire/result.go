package wire

import (
	"fmt"
	"time"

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
func MutationResultToProto(a lease.Result) *leasepb.Result {
	return &leasepb.Result{Record: RecordToProto(a.Record), NowMs: a.Now.Millis(), RemainingMs: millisDown(a.Remaining), Changed: a.Changed}
}

// ReadResultToProto converts the result of a read. It rounds the remaining time up, so that 0 means
// free.
func ReadResultToProto(a lease.Result) *leasepb.Result {
	return &leasepb.Result{Record: RecordToProto(a.Record), NowMs: a.Now.Millis(), RemainingMs: millisUp(a.Remaining), Changed: a.Changed}
}

// ResultFromProto is the inverse of [MutationResultToProto] and [ReadResultToProto]. A missing
// record or an out-of-range number is an error without a code.
func ResultFromProto(p *leasepb.Result) (lease.Result, error) {
	record, err := RecordFromProto(p.GetRecord())
	if err != nil {
		return lease.Result{}, fmt.Errorf("malformed result: %w", err)
	}
	now, err := instantFromProto("now_ms", p.GetNowMs())
	if err != nil {
		return lease.Result{}, fmt.Errorf("malformed result: %w", err)
	}
	remaining, err := remainingFromProto(p.GetRemainingMs())
	if err != nil {
		return lease.Result{}, fmt.Errorf("malformed result: %w", err)
	}
	return lease.Result{Record: record, Now: now, Remaining: remaining, Changed: p.GetChanged()}, nil
}

// rejection has the data of a HeldError or a LostError.
type rejection struct {
	record        lease.Record
	remaining     time.Duration
	queuePosition int // of a HeldError
}

func (r rejection) toProto() *leasepb.Rejection {
	return &leasepb.Rejection{Record: RecordToProto(r.record), RemainingMs: millisUp(r.remaining), QueuePosition: int64(r.queuePosition)}
}

func rejectionFromProto(p *leasepb.Rejection) (rejection, error) {
	record, err := RecordFromProto(p.GetRecord())
	if err != nil {
		return rejection{}, fmt.Errorf("malformed rejection: %w", err)
	}
	remaining, err := remainingFromProto(p.GetRemainingMs())
	if err != nil {
		return rejection{}, fmt.Errorf("malformed rejection: %w", err)
	}
	// The position is only displayed, so clamp it instead of failing.
	queuePosition := int(min(max(p.GetQueuePosition(), 0), lease.MaxWaitersPerKey))
	return rejection{record: record, remaining: remaining, queuePosition: queuePosition}, nil
}

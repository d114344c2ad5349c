package wire

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

// Leader is the node to talk to; the zero value if none is known.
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

// MutationResultToProto converts the answer to a mutation. The remaining time is rounded
// down, since a holder relies on it.
func MutationResultToProto(a lease.Result) *leasepb.Result {
	return &leasepb.Result{Record: RecordToProto(a.Record), NowMs: a.Now.Millis(), RemainingMs: millisDown(a.Remaining), Changed: a.Changed}
}

// ReadResultToProto converts the answer to a read. The remaining time is rounded up, so that
// 0 means free.
func ReadResultToProto(a lease.Result) *leasepb.Result {
	return &leasepb.Result{Record: RecordToProto(a.Record), NowMs: a.Now.Millis(), RemainingMs: millisUp(a.Remaining), Changed: a.Changed}
}

// ResultFromProto is the inverse of both. An answer that no leasenode server gives (no
// record, numbers out of range) is an error without a code.
func ResultFromProto(p *leasepb.Result) (lease.Result, error) {
	record, err := RecordFromProto(p.GetRecord())
	if err != nil {
		return lease.Result{}, fmt.Errorf("malformed answer: %w", err)
	}
	now, err := instantFromProto("now_ms", p.GetNowMs())
	if err != nil {
		return lease.Result{}, fmt.Errorf("malformed answer: %w", err)
	}
	remaining, err := remainingFromProto(p.GetRemainingMs())
	if err != nil {
		return lease.Result{}, fmt.Errorf("malformed answer: %w", err)
	}
	return lease.Result{Record: record, Now: now, Remaining: remaining, Changed: p.GetChanged()}, nil
}

// rejection has the data of a HeldError or a LostError.
type rejection struct {
	record    lease.Record
	remaining time.Duration
	place     int // of a HeldError
}

func (r rejection) toProto() *leasepb.Rejection {
	return &leasepb.Rejection{Record: RecordToProto(r.record), RemainingMs: millisUp(r.remaining), QueuePosition: int64(r.place)}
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
	// An impossible place is cut to the range: it is only shown to people.
	place := int(min(max(p.GetQueuePosition(), 0), lease.MaxWaitersPerKey))
	return rejection{record: record, remaining: remaining, place: place}, nil
}

package wire

import (
	"slices"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

// EvictToProto converts r.
func EvictToProto(r lease.EvictRequest) *leasepb.EvictRequest {
	return &leasepb.EvictRequest{Key: r.Key, Epoch: r.Epoch, Now: r.Mode == lease.EvictNow, By: r.By}
}

// EvictFromProto converts p, or returns an [*lease.InvalidError].
func EvictFromProto(p *leasepb.EvictRequest) (lease.Mutation, error) {
	r := lease.EvictRequest{Key: p.GetKey(), Epoch: p.GetEpoch(), Mode: lease.EvictAtEnd, By: p.GetBy()}
	if p.GetNow() {
		r.Mode = lease.EvictNow
	}
	m := r.Mutation()
	return m, m.Validate()
}

// RetireToProto converts r.
func RetireToProto(r lease.RetireRequest) *leasepb.RetireRequest {
	return &leasepb.RetireRequest{Keys: slices.Clone(r.Keys), WithFloor: r.Mode == lease.RetireWithFloor, By: r.By}
}

// RetireFromProto returns a function that builds and validates the mutation for one key of p.
func RetireFromProto(p *leasepb.RetireRequest) func(key string) (lease.Mutation, error) {
	r := lease.RetireRequest{Keys: []string{""}, Mode: lease.RetireFree, By: p.GetBy()}
	if p.GetWithFloor() {
		r.Mode = lease.RetireWithFloor
	}
	return func(key string) (lease.Mutation, error) {
		r.Keys[0] = key
		m := r.Mutations()[0]
		return m, m.Validate()
	}
}

// ProgressToProto converts p. The hold-off is rounded up.
func ProgressToProto(p lease.RestoreProgress) *leasepb.RestoreResponse {
	return &leasepb.RestoreResponse{LastKey: p.LastKey, Keys: p.Keys, BaseEpoch: p.BaseEpoch, Finished: p.Finished, HoldOffMs: millisUp(p.HoldOff)}
}

// ProgressFromProto is the inverse of [ProgressToProto].
func ProgressFromProto(p *leasepb.RestoreResponse) (lease.RestoreProgress, error) {
	holdOff, err := remainingFromProto(p.GetHoldOffMs())
	return lease.RestoreProgress{LastKey: p.GetLastKey(), Keys: p.GetKeys(), BaseEpoch: p.GetBaseEpoch(), Finished: p.GetFinished(), HoldOff: holdOff}, err
}

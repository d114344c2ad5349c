package wire

import (
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

// EvictToProto converts r.
func EvictToProto(r lease.EvictRequest) *leasepb.EvictRequest {
	return &leasepb.EvictRequest{Key: []byte(r.Key), Epoch: r.Epoch, Now: r.Mode == lease.EvictNow, By: []byte(r.By)}
}

// EvictFromProto converts p, or returns an [*lease.InvalidError].
func EvictFromProto(p *leasepb.EvictRequest) (lease.Mutation, error) {
	r := lease.EvictRequest{Key: string(p.GetKey()), Epoch: p.GetEpoch(), Mode: lease.EvictAtEnd, By: string(p.GetBy())}
	if p.GetNow() {
		r.Mode = lease.EvictNow
	}
	m := r.Mutation()
	return m, m.Validate()
}

// RetireToProto converts r.
func RetireToProto(r lease.RetireRequest) *leasepb.RetireRequest {
	p := &leasepb.RetireRequest{Keys: make([][]byte, len(r.Keys)), WithFloor: r.Mode == lease.RetireWithFloor, By: []byte(r.By)}
	for i, key := range r.Keys {
		p.Keys[i] = []byte(key)
	}
	return p
}

// RetireFromProto returns a function that builds and validates the mutation for one key of p.
func RetireFromProto(p *leasepb.RetireRequest) func(key []byte) (lease.Mutation, error) {
	r := lease.RetireRequest{Keys: []string{""}, Mode: lease.RetireFree, By: string(p.GetBy())}
	if p.GetWithFloor() {
		r.Mode = lease.RetireWithFloor
	}
	return func(key []byte) (lease.Mutation, error) {
		r.Keys[0] = string(key)
		m := r.Mutations()[0]
		return m, m.Validate()
	}
}

// ProgressToProto converts p. The hold-off is rounded up.
func ProgressToProto(p lease.RestoreProgress) *leasepb.RestoreResponse {
	return &leasepb.RestoreResponse{LastKey: []byte(p.LastKey), Keys: p.Keys, BaseEpoch: p.BaseEpoch, Finished: p.Finished, HoldOffMs: millisUp(p.HoldOff)}
}

// ProgressFromProto is the inverse of [ProgressToProto].
func ProgressFromProto(p *leasepb.RestoreResponse) (lease.RestoreProgress, error) {
	holdOff, err := remainingFromProto(p.GetHoldOffMs())
	return lease.RestoreProgress{LastKey: string(p.GetLastKey()), Keys: p.GetKeys(), BaseEpoch: p.GetBaseEpoch(), Finished: p.GetFinished(), HoldOff: holdOff}, err
}

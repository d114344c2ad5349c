package wire

import (
	"strings"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file converts the messages of operators' calls. Evict revokes a lease, Retire deletes the records of
// unused keys, and Restore loads a backup.

// EvictToProto converts r.
func EvictToProto(r lease.EvictRequest) *leasepb.EvictRequest {
	return &leasepb.EvictRequest{Key: r.Key, Epoch: r.Epoch, Now: r.Mode == lease.EvictNow, By: r.By}
}

// EvictFromProto converts p, or returns an [*lease.InvalidError].
func EvictFromProto(p *leasepb.EvictRequest) (protocol.Mutation, error) {
	r := lease.EvictRequest{Key: p.GetKey(), Epoch: p.GetEpoch(), Mode: lease.EvictAtEnd, By: p.GetBy()}
	if p.GetNow() {
		r.Mode = lease.EvictNow
	}
	m := protocol.MutationOf(r)
	return m, m.Validate()
}

// RetireToProto converts r.
//
// Protobuf cannot encode a key with invalid UTF-8, but such a key should fail alone, without the rest of the
// request. So its invalid bytes are replaced with NUL, which the server rejects too. The rest of the key must
// stay: the server checks permissions by prefix, and one forbidden key fails the whole request.
func RetireToProto(r lease.RetireRequest) *leasepb.RetireRequest {
	p := &leasepb.RetireRequest{WithFloor: r.Mode == lease.RetireWithFloor, By: strings.ToValidUTF8(r.By, "\x00")}
	for _, key := range r.Keys {
		p.Keys = append(p.Keys, strings.ToValidUTF8(key, "\x00"))
	}
	return p
}

// RetireFromProto returns a function that builds and validates the mutation for one key of p.
func RetireFromProto(p *leasepb.RetireRequest) func(key string) (protocol.Mutation, error) {
	// r is a request for a single key, which each call of the function fills in.
	r := lease.RetireRequest{Keys: []string{""}, Mode: lease.RetireFree, By: p.GetBy()}
	if p.GetWithFloor() {
		r.Mode = lease.RetireWithFloor
	}
	return func(key string) (protocol.Mutation, error) {
		r.Keys[0] = key
		m := protocol.RetireMutations(r)[0]
		return m, m.Validate()
	}
}

// ProgressToProto converts the progress of a restore. It rounds up HoldOff, the time until the cluster grants
// leases again.
func ProgressToProto(p lease.RestoreProgress) *leasepb.RestoreResponse {
	return &leasepb.RestoreResponse{
		LastKey:   p.LastKey,
		Keys:      p.Keys,
		BaseEpoch: p.BaseEpoch,
		Finished:  p.Finished,
		HoldOffMs: millisUp(p.HoldOff),
	}
}

// ProgressFromProto is the inverse of [ProgressToProto].
func ProgressFromProto(p *leasepb.RestoreResponse) (lease.RestoreProgress, error) {
	holdOff, err := remainingFromProto(p.GetHoldOffMs())
	return lease.RestoreProgress{
		LastKey:   p.GetLastKey(),
		Keys:      p.GetKeys(),
		BaseEpoch: p.GetBaseEpoch(),
		Finished:  p.GetFinished(),
		HoldOff:   holdOff,
	}, err
}

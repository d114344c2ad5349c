package wire

import (
	"fmt"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

// ListPageToProto converts page. The remaining time of each lease is rounded up, as in every
// read.
func ListPageToProto(page lease.ListPage) *leasepb.ListResponse {
	p := &leasepb.ListResponse{NowMs: float64(page.Now.Millis()), NextPageToken: page.NextPageToken}
	p.Leases = make([]*leasepb.Lease, 0, len(page.Results))
	for _, result := range page.Results {
		p.Leases = append(p.Leases, leaseToProto(result.Record, millisUp(result.Remaining)))
	}
	return p
}

// ListPageFromProto is the inverse of [ListPageToProto]. A malformed page is an error without a
// code.
func ListPageFromProto(p *leasepb.ListResponse) (lease.ListPage, error) {
	now, err := instantFromProto("now_ms", p.GetNowMs())
	if err != nil {
		return lease.ListPage{}, fmt.Errorf("malformed page: %w", err)
	}
	page := lease.ListPage{Now: now, NextPageToken: p.GetNextPageToken()}
	for _, l := range p.GetLeases() {
		record, remaining, err := leaseFromProto(l)
		if err != nil {
			return lease.ListPage{}, fmt.Errorf("malformed page: %w", err)
		}
		page.Results = append(page.Results, lease.Result{Record: record, Now: now, Remaining: remaining})
	}
	return page, nil
}

// HistoryPageToProto converts page.
func HistoryPageToProto(page lease.HistoryPage) *leasepb.HistoryResponse {
	p := &leasepb.HistoryResponse{NextPageToken: page.NextPageToken}
	p.Entries = make([]*leasepb.HistoryEntry, 0, len(page.Entries))
	for _, e := range page.Entries {
		p.Entries = append(p.Entries, &leasepb.HistoryEntry{
			Index:    e.Index,
			Op:       e.Op.String(),
			Key:      e.Key,
			Owner:    e.Owner,
			Epoch:    e.Epoch,
			AtMs:     float64(e.At.Millis()),
			WallTime: wallToProto(e.Wall),
			By:       e.By,
			Session:  uint64(e.Session),
		})
	}
	return p
}

// HistoryPageFromProto is the inverse of [HistoryPageToProto]. An unknown operation becomes the
// zero Op. A malformed page is an error without a code.
func HistoryPageFromProto(p *leasepb.HistoryResponse) (lease.HistoryPage, error) {
	page := lease.HistoryPage{NextPageToken: p.GetNextPageToken()}
	for _, e := range p.GetEntries() {
		at, err := instantFromProto("at_ms", e.GetAtMs())
		if err != nil {
			return lease.HistoryPage{}, fmt.Errorf("malformed page: %w", err)
		}
		page.Entries = append(page.Entries, lease.HistoryEntry{
			Index:   e.GetIndex(),
			Op:      opFromProto(e.GetOp()),
			Key:     e.GetKey(),
			Owner:   e.GetOwner(),
			Epoch:   e.GetEpoch(),
			By:      e.GetBy(),
			At:      at,
			Wall:    wallFromProto(e.GetWallTime()),
			Session: lease.SessionID(e.GetSession()),
		})
	}
	return page, nil
}

// opFromProto returns the operation of that name, or 0. The operations that appear in a history are numbered
// from OpAcquire to OpRestore.
func opFromProto(name string) lease.Op {
	for op := lease.OpAcquire; op <= lease.OpRestore; op++ {
		if op.String() == name {
			return op
		}
	}
	return 0
}

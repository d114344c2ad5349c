package wire

import (
	"fmt"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// WaitersToProto converts r. It returns an [*lease.InvalidError] for an invalid request.
func WaitersToProto(r lease.WaitersRequest) (*leasepb.WaitersRequest, error) {
	if err := protocol.ValidateWaiters(r); err != nil {
		return nil, err
	}
	return &leasepb.WaitersRequest{Key: r.Key, Skip: int32(r.Skip), PageSize: int32(r.PageSize)}, nil
}

// WaitersFromProto is the inverse of [WaitersToProto], with the default for a page size of 0.
func WaitersFromProto(p *leasepb.WaitersRequest) (lease.WaitersRequest, error) {
	r := lease.WaitersRequest{Key: p.GetKey(), Skip: int(p.GetSkip()), PageSize: int(p.GetPageSize())}
	if err := protocol.ValidateWaiters(r); err != nil {
		return lease.WaitersRequest{}, err
	}
	r.PageSize, _ = protocol.PageSize(r.PageSize) // it is valid
	return r, nil
}

// WaitersPageToProto converts page.
func WaitersPageToProto(page lease.WaitersPage) *leasepb.WaitersResponse {
	p := &leasepb.WaitersResponse{Total: int32(page.Total)}
	for _, w := range page.Waiters {
		p.Waiters = append(p.Waiters, &leasepb.Waiter{
			Position: int32(w.Position),
			Owner:    w.Owner,
			WaitedMs: clampMillis(w.Waited.Milliseconds()),
			Absent:   w.Absent,
		})
	}
	return p
}

// WaitersPageFromProto is the inverse of [WaitersPageToProto]. A malformed page is an error without
// a code.
func WaitersPageFromProto(p *leasepb.WaitersResponse) (lease.WaitersPage, error) {
	page := lease.WaitersPage{Total: int(p.GetTotal())}
	for _, w := range p.GetWaiters() {
		waited, err := remainingFromProto(int64(w.GetWaitedMs()))
		if err != nil {
			return lease.WaitersPage{}, fmt.Errorf("malformed page: %w", err)
		}
		page.Waiters = append(page.Waiters, lease.Waiter{
			Position: int(w.GetPosition()),
			Owner:    w.GetOwner(),
			Waited:   waited,
			Absent:   w.GetAbsent(),
		})
	}
	return page, nil
}

package api

import (
	"cmp"
	"context"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// Each handler here validates its request and passes it to [route], which calls local() if this node can serve it, and
// otherwise forwards it to the leader with remote().
//
// Local reads go through [readConsistently], because a linearizable read must not show a lease as expired before the
// log has reached that time. Its callback therefore returns the data, and the leases and sessions in that data
// ([expirables]). readConsistently returns the data and asOf, the cluster time from which the remaining times count.
//
// A page token says where the next page starts. It is "sealed" for one request, and "opening" it for another fails.

// Get implements leasepb.LeaseServiceServer.
func (s *leaseServer) Get(ctx context.Context, req *leasepb.GetRequest) (*leasepb.Result, error) {
	r, err := wire.GetFromProto(req)
	if err != nil {
		return nil, err
	}

	return route(ctx, s, routedCall[*leasepb.GetRequest, *leasepb.Result]{
		operation:   wire.OperationName{Name: "get", Key: r.Key},
		consistency: r.Consistency,
		request:     req,
		remote:      leasepb.LeaseServiceClient.Get,
		local: func(ctx context.Context) (*leasepb.Result, error) {
			return s.getLocally(ctx, r)
		},
	})
}

func (s *leaseServer) getLocally(ctx context.Context, r lease.GetRequest) (*leasepb.Result, error) {
	record, asOf, err := readConsistently(ctx, s, r.Consistency, func() (lease.Record, expirables, error) {
		view, err := s.node.Backend().Get(r.Key)
		return view.Record, expirables{records: []lease.Record{view.Record}, committedTime: view.Now}, err
	})
	if err != nil {
		return nil, err
	}
	response := wire.ReadResultToProto(resultAsOf(record, asOf))
	response.Leader = s.readLeader(r.Consistency)
	return response, nil
}

func resultAsOf(record lease.Record, now lease.Instant) lease.Result {
	return lease.Result{Record: record, Now: now, Remaining: record.RemainingAt(now)}
}

// List implements leasepb.LeaseServiceServer.
func (s *leaseServer) List(ctx context.Context, req *leasepb.ListRequest) (*leasepb.ListResponse, error) {
	r, err := wire.ListFromProto(req)
	if err != nil {
		return nil, err
	}

	after, err := openListToken(r)
	if err != nil {
		return nil, err
	}

	return route(ctx, s, routedCall[*leasepb.ListRequest, *leasepb.ListResponse]{
		operation:   wire.OperationName{Name: "list", Key: r.Prefix},
		consistency: r.Consistency,
		request:     req,
		remote:      leasepb.LeaseServiceClient.List,
		local: func(ctx context.Context) (*leasepb.ListResponse, error) {
			return s.listLocally(ctx, r, after)
		},
	})
}

func (s *leaseServer) listLocally(
	ctx context.Context, r lease.ListRequest, after string,
) (*leasepb.ListResponse, error) {
	limits := s.node.Limits.withDefaults()
	q := query.List{
		Prefix:      r.Prefix,
		After:       after,
		Selection:   r.Selection,
		Limit:       r.PageSize,
		MaxBytes:    limits.PageBytes,
		MaxExamined: limits.PageExamined,
	}
	view, asOf, err := readConsistently(ctx, s, r.Consistency, func() (query.ListView, expirables, error) {
		view, err := s.node.Backend().List(q)
		return view, expirables{records: view.Records, committedTime: view.Now}, err
	})
	if err != nil {
		return nil, err
	}

	page := lease.ListPage{Results: make([]lease.Result, len(view.Records)), Now: asOf}
	for i, record := range view.Records {
		page.Results[i] = resultAsOf(record, asOf)
	}
	if view.More {
		page.NextPageToken = sealListToken(r, view.Next)
	}
	response := wire.ListPageToProto(page)
	response.Leader = s.readLeader(r.Consistency)
	return response, nil
}

// History implements leasepb.LeaseServiceServer.
func (s *leaseServer) History(ctx context.Context, req *leasepb.HistoryRequest) (*leasepb.HistoryResponse, error) {
	r, err := wire.HistoryFromProto(req)
	if err != nil {
		return nil, err
	}

	after, err := openHistoryToken(r)
	if err != nil {
		return nil, err
	}

	return route(ctx, s, routedCall[*leasepb.HistoryRequest, *leasepb.HistoryResponse]{
		operation:   wire.OperationName{Name: "history", Key: cmp.Or(r.Key, r.Prefix)},
		consistency: r.Consistency,
		request:     req,
		remote:      leasepb.LeaseServiceClient.History,
		local: func(ctx context.Context) (*leasepb.HistoryResponse, error) {
			return s.historyLocally(ctx, r, after)
		},
	})
}

func (s *leaseServer) historyLocally(
	ctx context.Context, r lease.HistoryRequest, after query.OpPosition,
) (*leasepb.HistoryResponse, error) {
	q := query.History{
		Key:      r.Key,
		Prefix:   r.Prefix,
		After:    after,
		Limit:    r.PageSize,
		MaxBytes: s.node.Limits.withDefaults().PageBytes,
	}
	view, _, err := readConsistently(ctx, s, r.Consistency, func() (query.HistoryView, expirables, error) {
		view, err := s.node.Backend().History(q)
		return view, expirables{}, err // history entries do not expire
	})
	if err != nil {
		return nil, err
	}

	page := lease.HistoryPage{Entries: view.Entries}
	if view.More {
		page.NextPageToken = sealHistoryToken(r, view.Next)
	}
	response := wire.HistoryPageToProto(page)
	response.Leader = s.readLeader(r.Consistency)
	return response, nil
}

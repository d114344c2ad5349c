package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file has the handlers Get, List and History. Each wraps its query of this node's state in a closure, find(), and
// passes that to [leaseServer.read], which provides the requested consistency. A stale read may return outdated data. A
// linearizable read reflects every completed write, so it needs the leader.
//
// [route] calls a handler's local() if this node can serve the request, and otherwise forwards it with remote(). Each
// response also tells the client who the leader is, which readLeader() looks up.

// maxTicks limits the ticks for one request. A tick is a log entry that only advances the cluster clock; see
// [leaseServer.read]. One is enough, unless another lease of the result expires while the tick commits.
const maxTicks = 2

// readResult has those results of a query that can expire: the records of keys, or sessions that are live at asOf. asOf
// is the cluster time from which their remaining times count.
type readResult struct {
	records  []lease.Record
	sessions []lease.Session
	asOf     lease.Instant
}

// read runs the query find() with the requested consistency. A linearizable result must not overstate a lease's
// remaining time, nor report an expiry that a change of leader could undo.
//
// That involves two values of the cluster clock. The committed time is that of the last applied log entry, say 10.0 s;
// find() returns it in asOf. The leader's time, from Reading(), has run on since then, say to 10.4 s.
//
// A lease that lasts until 11.0 s is live at both times. It is reported as of the leader's time, with 0.6 s left.
//
// A lease that lasts until 10.2 s cannot be reported as expired yet: if this leader crashed, the next would resume the
// clock at 10.0 s, and could renew it. So Tick() first commits the time 10.4 s, and the query is repeated.
//
// In a long list, further leases may expire during every tick. After maxTicks, the result is therefore reported as of
// the committed time. That is still linearizable, because the last tick happened during this request.
func (s *leaseServer) read(
	ctx context.Context,
	consistency lease.Consistency,
	find func() (readResult, error),
) (readResult, error) {
	if consistency == lease.Stale {
		return find()
	}
	if err := s.node.Backend().ConfirmLeadership(ctx); err != nil {
		return readResult{}, err
	}
	for ticks := 0; ; ticks++ {
		result, err := find()
		if err != nil {
			return readResult{}, err
		}

		reading, leads := s.node.Backend().Reading()
		switch {
		case !leads:
			return readResult{}, fmt.Errorf("node %q is no longer the leader: %w", s.node.ID, lease.ErrUnavailable)
		case result.consistentAt(reading):
			result.asOf = max(result.asOf, reading)
			return result, nil
		case ticks == maxTicks:
			return result, nil
		}

		if err := s.node.Backend().Tick(ctx); err != nil {
			return readResult{}, err
		}
	}
}

// consistentAt reports whether nothing in r expires between the committed time (r.asOf) and the leader's time
// (reading).
func (r readResult) consistentAt(reading lease.Instant) bool {
	for _, record := range r.records {
		expiredOnlyByReading := record.ExpiredAt(reading) && !record.ExpiredAt(r.asOf)
		if expiredOnlyByReading {
			return false
		}
	}
	return !slices.ContainsFunc(r.sessions, func(s lease.Session) bool { return s.Until <= reading })
}

// results returns the records with their remaining times.
func (r readResult) results() []lease.Result {
	results := make([]lease.Result, len(r.records))
	for i, record := range r.records {
		results[i] = lease.Result{Record: record, Now: r.asOf, Remaining: record.RemainingAt(r.asOf)}
	}
	return results
}

// Get implements leasepb.LeaseServiceServer.
func (s *leaseServer) Get(ctx context.Context, req *leasepb.GetRequest) (*leasepb.Result, error) {
	r, err := wire.GetFromProto(req)
	if err != nil {
		return nil, err
	}

	find := func() (readResult, error) {
		view, err := s.node.Backend().Get(r.Key)
		return readResult{records: []lease.Record{view.Record}, asOf: view.Now}, err
	}

	return route(ctx, s, routedCall[*leasepb.GetRequest, *leasepb.Result]{
		operation:   wire.OperationName{Name: "get", Key: r.Key},
		consistency: r.Consistency,
		request:     req,
		remote:      leasepb.LeaseServiceClient.Get,
		local: func(ctx context.Context) (*leasepb.Result, error) {
			result, err := s.read(ctx, r.Consistency, find)
			if err != nil {
				return nil, err
			}
			response := wire.ReadResultToProto(result.results()[0])
			response.Leader = s.readLeader(r.Consistency)
			return response, nil
		},
	})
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

	var view query.ListView // set by find(); it says where the next page begins
	limits := s.node.Limits.withDefaults()
	find := func() (result readResult, err error) {
		view, err = s.node.Backend().List(query.List{
			Prefix:      r.Prefix,
			After:       after,
			Selection:   r.Selection,
			Limit:       r.PageSize,
			MaxBytes:    limits.PageBytes,
			MaxExamined: limits.PageExamined,
		})
		return readResult{records: view.Records, asOf: view.Now}, err
	}

	return route(ctx, s, routedCall[*leasepb.ListRequest, *leasepb.ListResponse]{
		operation:   wire.OperationName{Name: "list", Key: r.Prefix},
		consistency: r.Consistency,
		request:     req,
		remote:      leasepb.LeaseServiceClient.List,
		local: func(ctx context.Context) (*leasepb.ListResponse, error) {
			result, err := s.read(ctx, r.Consistency, find)
			if err != nil {
				return nil, err
			}
			page := lease.ListPage{Results: result.results(), Now: result.asOf}
			if view.More {
				page.NextPageToken = sealListToken(r, view.Next)
			}
			response := wire.ListPageToProto(page)
			response.Leader = s.readLeader(r.Consistency)
			return response, nil
		},
	})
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

	// History entries do not expire, so find() returns an empty readResult, and stores the page in this variable.
	// s.read() is needed only to confirm the leadership for a linearizable request.
	var view query.HistoryView
	find := func() (result readResult, err error) {
		view, err = s.node.Backend().History(query.History{
			Key:      r.Key,
			Prefix:   r.Prefix,
			After:    after,
			Limit:    r.PageSize,
			MaxBytes: s.node.Limits.withDefaults().PageBytes,
		})
		return readResult{}, err
	}

	return route(ctx, s, routedCall[*leasepb.HistoryRequest, *leasepb.HistoryResponse]{
		operation:   wire.OperationName{Name: "history", Key: cmp.Or(r.Key, r.Prefix)},
		consistency: r.Consistency,
		request:     req,
		remote:      leasepb.LeaseServiceClient.History,
		local: func(ctx context.Context) (*leasepb.HistoryResponse, error) {
			if _, err := s.read(ctx, r.Consistency, find); err != nil {
				return nil, err
			}
			page := lease.HistoryPage{Entries: view.Entries}
			if view.More {
				page.NextPageToken = sealHistoryToken(r, view.Next)
			}
			response := wire.HistoryPageToProto(page)
			response.Leader = s.readLeader(r.Consistency)
			return response, nil
		},
	})
}

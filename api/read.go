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

// This file has the handlers of reads. Each defines a function find, which queries this node's state, and runs
// it through [leaseServer.read]. [route] decides whether that happens here (local) or on the leader (remote).

// maxTicks limits how often one read writes the clock to the log. Once is enough, unless
// further leases of a page expire meanwhile.
const maxTicks = 2

// readResult is a snapshot of records or unexpired sessions, and the instant for their remaining times.
type readResult struct {
	records  []lease.Record
	sessions []lease.Session
	asOf     lease.Instant
}

// read calls find, which reads the local state, with the requested consistency.
//
// There are two clocks. The log's clock is the time in the last applied entry, and only it can end
// a lease. The leader's reading also includes the time since that entry. find uses the log's clock,
// but a linearizable result uses the reading, so that it does not overstate the remaining time.
//
// A lease may have expired by the reading, but not by the log's clock. It must not be reported as
// ended, because the next leader might disagree. In that case read writes the reading to the log (a
// tick), and calls find again. After maxTicks it settles for the log's clock, which by then shows
// an instant within this call.
//
// For example, the last entry is from 10.0 s, and the reading is 10.4 s. A lease that lasts until 11.0 s is
// reported with 0.6 s left. For a lease that lasts until 10.2 s, read first commits the time 10.4 s. Otherwise
// this leader could crash, and the next one would resume the clock at 10.0 s, and renew a lease that was
// reported as expired.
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

// consistentAt reports whether reading and the log's clock agree on what has expired.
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

	var view query.ListView // set by find; it says where the next page begins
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

	// Nothing in a history expires, so find gives read nothing to check, and leaves the page in view.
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

package wire_test

import (
	"slices"
	"time"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// This file lists the responses whose encodings are stored in testdata, so that the protocol cannot change unnoticed.
// golden_test.go checks them. There are two forms:
//
//	message(name, encoded, decode, want)  the stored bytes must equal encoded, and decode must return want
//	fieldsOnly(name, encoded)             the stored bytes must equal encoded
//
// The values are arbitrary, but neither they nor the names may change.

var (
	goldenRecord = lease.Record{
		Key:              "orgs/é",
		Owner:            "host-1",
		Epoch:            300,
		LeaseUntil:       protocol.InstantFromMillis(1_764_000_090_123),
		ForgottenAtEpoch: 299,
		Evicted:          true,
		Session:          5,
		Attributes:       map[string]string{"addr": "10.0.0.1:80", "version": "1.2"},
	}
	goldenResult = lease.Result{
		Record:    goldenRecord,
		Now:       protocol.InstantFromMillis(1_764_000_000_123),
		Remaining: 90 * time.Second,
		Changed:   true,
	}
	goldenPosition = lease.Position{ClusterID: "0123456789abcdef", Index: 1 << 40}
)

func goldenResponses() []golden {
	mutated := wire.MutationResultToProto(goldenResult)
	leaderHint := wire.LeaderToProto(leader)
	mutated.Leader = leaderHint
	lost := &lease.LostError{Record: goldenRecord, Remaining: 1500 * time.Millisecond}
	// A batch with one success and two failures. results, below, is its encoded form.
	outcomes := []lease.Outcome{
		{Result: goldenResult},
		{Err: lost},
		{Err: &lease.InvalidError{Field: "ttl", Problem: "is 1", Limit: "more"}},
	}

	results := []*leasepb.BatchResult{wire.BatchResultToProto(goldenResult)}
	for _, o := range outcomes[1:] {
		failure := wire.FailureToProto(o.Err)
		failure.Message = "for people" // keeps the wording of errors out of the stored bytes
		results = append(results, &leasepb.BatchResult{Result: &leasepb.BatchResult_Error{Error: failure}})
	}
	readOutcomes := func(p *leasepb.BatchResponse) ([]lease.Outcome, error) {
		return wire.OutcomesFromProto(p, len(outcomes))
	}

	readResult := goldenResult
	readResult.Changed = false
	list := lease.ListPage{Results: []lease.Result{readResult}, Now: readResult.Now, NextPageToken: "token"}
	listed := wire.ListPageToProto(list)
	listed.Leader = leaderHint

	// One entry for each operation of a holder.
	history := lease.HistoryPage{NextPageToken: "token"}
	for op := lease.OpAcquire; op <= lease.OpForget; op++ {
		history.Entries = append(history.Entries, lease.HistoryEntry{
			Index: 1 << 40,
			Op:    op,
			Key:   "k",
			Owner: "o",
			Epoch: 300,
			At:    goldenResult.Now,
			Wall:  time.UnixMilli(1_764_000_000_456).UTC(),
		})
	}

	// One entry for each operation of an operator.
	adminOps := lease.HistoryPage{}
	for op := lease.OpEvict; op <= lease.OpRestore; op++ {
		adminOps.Entries = append(adminOps.Entries, lease.HistoryEntry{
			Index: 1 << 40,
			Op:    op,
			Key:   "k",
			Owner: "o",
			Epoch: 300,
			By:    "ops",
			At:    goldenResult.Now,
			Wall:  time.UnixMilli(1_764_000_000_456).UTC(),
		})
	}

	historyProto := wire.HistoryPageToProto(history)
	historyProto.Leader = leaderHint
	waiters := lease.WaitersPage{
		Total: 300,
		Waiters: []lease.Waiter{
			{Position: 17, Owner: "host-1", Waited: 90 * time.Second, Absent: true},
			{Position: 18, Owner: "o"},
		},
	}

	waitersProto := wire.WaitersPageToProto(waiters)
	waitersProto.Leader = leaderHint
	return []golden{
		message("the history of operators", wire.HistoryPageToProto(adminOps), wire.HistoryPageFromProto, adminOps),
		message("acquired", mutated, resultOf, fromLeader{goldenResult, leader}),
		message("renewed, many", &leasepb.BatchResponse{Results: results, Leader: leaderHint}, readOutcomes, outcomes),
		fieldsOnly("an HTTP error", &leasepb.ErrorResponse{
			Error:  &leasepb.Failure{Reason: "LEASE_HELD", QueuePosition: 2},
			Leader: leaderHint,
		}),
		message("listed", listed, wire.ListPageFromProto, list),
		message("who waits", waitersProto, wire.WaitersPageFromProto, waiters),
		message("told", historyProto, wire.HistoryPageFromProto, history),
	}
}

// fromLeader is a response with a leader hint.
type fromLeader struct {
	result lease.Result
	leader wire.Leader
}

func resultOf(m *leasepb.Result) (fromLeader, error) {
	result, err := wire.ResultFromProto(m)
	return fromLeader{result, wire.LeaderFromProto(m.GetLeader())}, err
}

// goldenWatches returns an update with several kinds of event, variants of its first event, and updates without events.
func goldenWatches() []golden {
	events := lease.WatchUpdate{Position: goldenPosition, Now: goldenResult.Now}
	for kind := lease.Acquired; kind <= lease.Expired; kind++ {
		events.Events = append(events.Events, lease.Event{
			Kind:   kind,
			Record: goldenRecord,
			Index:  goldenPosition.Index,
			At:     goldenResult.Now,
		})
	}

	timed := lease.WatchUpdate{Position: goldenPosition, Now: goldenResult.Now, Events: slices.Clone(events.Events[:1])}
	timed.Events[0].Wall = time.UnixMilli(1_764_000_000_456).UTC()
	evicted := events
	evicted.Events = slices.Clone(events.Events[:1])
	evicted.Events[0].Kind = lease.Evicted
	evicted.Events[0].By = "ops"
	part := lease.WatchUpdate{Events: events.Events[:1]}
	listing := lease.WatchUpdate{Records: []lease.Record{goldenRecord, {Key: "k", Owner: "o", Epoch: 1}}}
	synced := lease.WatchUpdate{Synced: true, Position: goldenPosition, Now: goldenResult.Now}
	positionOnly := lease.WatchUpdate{Position: goldenPosition, Now: goldenResult.Now}
	withReset := wire.UpdateToProto(positionOnly)
	withReset.Reset_ = true // is in the stored bytes, but the decoder must ignore it
	return []golden{
		message("events", wire.UpdateToProto(events), wire.UpdateFromProto, events),
		message("an event with the time of day", wire.UpdateToProto(timed), wire.UpdateFromProto, timed),
		message("an eviction by an operator", wire.UpdateToProto(evicted), wire.UpdateFromProto, evicted),
		message("events, more to come", wire.UpdateToProto(part), wire.UpdateFromProto, part),
		message("part of a listing", wire.UpdateToProto(listing), wire.UpdateFromProto, listing),
		message("the end of a listing", wire.UpdateToProto(synced), wire.UpdateFromProto, synced),
		message("a position", withReset, wire.UpdateFromProto, positionOnly),
	}
}

func goldenStatuses() []golden {
	bootstrapping := fieldsOnly("the status of a founding", &leasepb.StatusResponse{
		MissingPeers: []string{"n3"},
		Mismatches:   []string{"--max-keys is 5 at n1 and 10 at n3"},
		Keys:         3,
		MaxKeys:      1 << 40,
	})

	joining := fieldsOnly("the status with a pending node", &leasepb.StatusResponse{
		Pending: []*leasepb.PendingNode{{Id: "n4", PeerAddr: "10.0.0.4:7101", ApiAddr: "10.0.0.4:7201"}},
	})
	changed := fieldsOnly("a change of the members is done", &leasepb.ChangeMemberResponse{
		Leader: &leasepb.Leader{Id: "n2", ApiAddr: "10.0.0.2:7201"},
	})

	settings := fieldsOnly("settings", &leasepb.SettingsResponse{
		Settings: map[string]uint64{"max-keys": 1 << 40},
		Leader:   &leasepb.Leader{Id: "n2", ApiAddr: "10.0.0.2:7201"},
	})

	withPolicy := fieldsOnly("the status of a node with a policy", &leasepb.StatusResponse{
		Members: []*leasepb.Member{{Id: "n1", Policy: "0123456789ab"}},
	})
	exposed := fieldsOnly(
		"the status of a node without authentication",
		&leasepb.StatusResponse{Members: []*leasepb.Member{{Id: "n1", Unauthenticated: []string{"api"}}}},
	)

	versions := fieldsOnly("the status with versions", &leasepb.StatusResponse{
		EntryVersion: 2,
		Members:      []*leasepb.Member{{Id: "n1", Version: "0.2.0"}},
	})

	testClock := fieldsOnly("the status of a node with a test clock", &leasepb.StatusResponse{TestClock: true})
	restored := fieldsOnly("the status during a hold-off", &leasepb.StatusResponse{Restoring: true, HoldOffMs: 60_000})
	slow := fieldsOnly("the status of a slow cluster", &leasepb.StatusResponse{
		CommitLatencyMs: 1000,
		SafeTtlMs:       6300,
		Slow:            []string{"disk of n2"},
		Members:         []*leasepb.Member{{Id: "n1", Problem: "disk full"}},
	})

	sessions := fieldsOnly("the status with sessions", &leasepb.StatusResponse{Sessions: 2})
	preferred := fieldsOnly("the status of a node with a priority", &leasepb.StatusResponse{
		Members: []*leasepb.Member{{Id: "n1", Priority: 100}},
	})
	return []golden{
		preferred, sessions, bootstrapping, joining, changed, settings, withPolicy, exposed, versions, testClock,
		restored, slow, fieldsOnly("the status", &leasepb.StatusResponse{
			ClusterId:    "0123456789abcdef",
			Leader:       "n2",
			Term:         7,
			DigestIndex:  1 << 40,
			Digests:      map[string]string{"n2": "00ff"},
			NowMs:        1_764_000_000_123,
			MissingPeers: []string{"n3"},
			Members: []*leasepb.Member{
				{
					Id:           "n2",
					PeerAddr:     "127.0.0.1:7302",
					ApiAddr:      "127.0.0.1:7202",
					Role:         "leader",
					Healthy:      true,
					AppliedIndex: 1 << 40,
				},
			},
		}),
	}
}

func goldenFailures() []golden {
	// failure is for an error with fields, which must all survive. The decoded value is itself an error, so the decoder
	// returns (error, error).
	failure := func(name string, err error) golden {
		return message(
			name,
			wire.StatusOf(err, leader).Proto(),
			func(s *spb.Status) (error, error) { return wire.FromCall(status.ErrorProto(s), wire.Mutates), nil },
			err,
		)
	}
	// plain is for a sentinel error, of which only the code and the leader are compared.
	plain := func(name string, err error) golden {
		return message(name, wire.StatusOf(err, leader).Proto(), func(s *spb.Status) (failed, error) {
			err := status.ErrorProto(s)
			return failed{lease.CodeOf(wire.FromCall(err, wire.Mutates)), wire.LeaderOf(err)}, nil
		}, failed{lease.CodeOf(err), leader})
	}
	return []golden{
		failure("held", &lease.HeldError{Record: goldenRecord, Remaining: 1500 * time.Millisecond}),
		failure("held, with a queue position", &lease.HeldError{
			Record:        goldenRecord,
			Remaining:     1500 * time.Millisecond,
			QueuePosition: 17,
		}),
		failure("lost", &lease.LostError{Record: goldenRecord, Remaining: 1500 * time.Millisecond}),
		failure("session lost", &lease.SessionLostError{Session: 300}),
		failure("invalid", &lease.InvalidError{Field: "to", Problem: "is \"p\"", Limit: "an owner who waits"}),
		failure("exhausted", &lease.ExhaustedError{Resource: "keys", Limit: 1 << 40, Key: "k"}),
		plain("an unknown client", lease.ErrUnauthenticated),
		failure("a missing permission", &lease.ForbiddenError{
			Identity:   "worker-1",
			Permission: "hold",
			Key:        "k",
			Owner:      "o",
		}),
		failure("a key in use", &lease.InUseError{Key: "k", Problem: "somebody waits for it"}),
		failure("a restore in progress", &lease.RestoringError{Key: "k"}),
		failure("a hold-off", &lease.RestoringError{Key: "k", Remaining: time.Minute}),
		failure("a rejected init", &lease.InitError{Problem: "it has another floor"}),
		failure("a rejected restore", &lease.RestoreError{Problem: "it has granted leases before"}),
		failure("not supported yet", &lease.NotSupportedError{Feature: "evict", Members: []string{"n1", "n2"}}),
		failure("supported soon", &lease.NotSupportedError{Feature: "evict"}),
		failure("a rejected change of the members", &lease.MemberError{
			Change:    lease.MemberChange{Action: lease.MemberPromote, ID: "n3"},
			Problem:   "it is behind",
			Transient: true,
		}),
		failure("not waiting", &lease.NotWaitingError{Key: "k", Owner: "p"}),
		failure("compacted", &lease.CompactedError{
			After:  goldenPosition,
			Oldest: lease.Position{ClusterID: goldenPosition.ClusterID, Index: 1<<40 + 1},
		}),
		failure("watch too slow", &protocol.WatchTooSlowError{Last: goldenPosition}),
		plain("unavailable", lease.ErrUnavailable),
		plain("outcome unknown", lease.ErrOutcomeUnknown),
	}
}

// failed holds the comparable parts of a sentinel error.
type failed struct {
	code   lease.Code
	leader wire.Leader
}

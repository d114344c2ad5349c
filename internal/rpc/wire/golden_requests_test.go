package wire_test

import (
	"slices"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// This file and golden_responses_test.go list the golden messages, whose encodings are stored in testdata so
// that the protocol cannot change unnoticed. golden_test.go checks them. There are two forms:
//
//	message(name, encoded, decode, want)  the stored bytes must equal encoded, and decode must return want
//	fieldsOnly(name, encoded)             the stored bytes must equal encoded
//
// The values are arbitrary, but neither they nor the names may change.

// goldens returns all messages in testdata.
func goldens() []golden {
	return slices.Concat(
		goldenMutations(),
		goldenAdmin(),
		goldenSessions(),
		goldenReads(),
		goldenResponses(),
		goldenWatches(),
		goldenStatuses(),
		goldenFailures(),
	)
}

// must unwraps a conversion in a table of golden messages.
func must[M any](m M, err error) M {
	if err != nil {
		panic(err)
	}
	return m
}

func goldenMutations() []golden {
	acquire := protocol.Mutation{
		Op:         lease.OpAcquire,
		Key:        "orgs/é",
		Owner:      "host-1",
		TTL:        90 * time.Second,
		RequestID:  "request-1",
		Attributes: map[string]string{"addr": "10.0.0.1:80", "version": "1.2"},
	}

	poll := protocol.Poll{Mutation: acquire, Wait: 9500 * time.Millisecond, Waited: 41 * time.Second}
	renew := lease.RenewRequest{Key: "k", Owner: "o", Epoch: lease.MaxEpoch, TTL: lease.MaxTTL}
	release := lease.ReleaseRequest{Key: "k", Owner: "o", Epoch: 300}
	delayed := lease.ReleaseRequest{Key: "k", Owner: "o", Epoch: 300, Keep: lease.MaxTTL}
	releaseTo := lease.ReleaseRequest{Key: "k", Owner: "o", Epoch: 300, To: "p"}
	forget := lease.ForgetRequest{Key: "k", Owner: "o", Epoch: 1}
	// The decoder returns a mutation, without the To field. Rebuild the request, so that To is compared too.
	readRelease := func(p *leasepb.ReleaseRequest) (lease.ReleaseRequest, error) {
		m, err := wire.ReleaseFromProto(p)
		return lease.ReleaseRequest{Key: m.Key, Owner: m.Owner, Epoch: m.Epoch, To: p.GetTo(), Keep: m.Keep}, err
	}

	return []golden{
		message(
			"acquire",
			must(wire.AcquireToProto(lease.AcquireRequest{
				Key:        acquire.Key,
				Owner:      acquire.Owner,
				TTL:        acquire.TTL,
				RequestID:  acquire.RequestID,
				Attributes: acquire.Attributes,
			})),
			wire.PollFromProto,
			protocol.Poll{Mutation: acquire},
		),
		message("acquire, waiting", must(wire.PollToProto(poll)), wire.PollFromProto, poll),
		message(
			"acquire, bare",
			must(wire.AcquireToProto(lease.AcquireRequest{Key: "k", Owner: "o", TTL: lease.MinTTL})),
			wire.PollFromProto,
			protocol.Poll{Mutation: protocol.Mutation{Op: lease.OpAcquire, Key: "k", Owner: "o", TTL: lease.MinTTL}},
		),
		message("renew", must(wire.RenewToProto(renew)), wire.RenewFromProto, protocol.MutationOf(renew)),
		fieldsOnly("renew, many", &leasepb.BatchRenewRequest{
			Renewals: []*leasepb.RenewRequest{must(wire.RenewToProto(renew)), must(wire.RenewToProto(renew))},
		}),
		message("release", wire.ReleaseToProto(release), readRelease, release),
		message("release to a waiter", wire.ReleaseToProto(releaseTo), readRelease, releaseTo),
		message("delayed release", wire.ReleaseToProto(delayed), readRelease, delayed),
		fieldsOnly("release, many", &leasepb.BatchReleaseRequest{
			Releases: []*leasepb.ReleaseRequest{wire.ReleaseToProto(release), wire.ReleaseToProto(release)},
		}),
		message("forget", wire.ForgetToProto(forget), wire.ForgetFromProto, protocol.MutationOf(forget)),
	}
}

func goldenSessions() []golden {
	open := lease.OpenSessionRequest{Owner: "o", TTL: time.Minute}
	attach := lease.RenewRequest{Key: "k", Owner: "o", Epoch: 1, TTL: time.Minute, Session: 300}
	renew := lease.RenewSessionRequest{
		Session:      300,
		Owner:        "o",
		Acknowledged: 7,
		Releases:     []lease.ReleaseRequest{{Key: "k", Owner: "o", Epoch: 1}},
	}

	list := lease.SessionsRequest{After: 299, Consistency: lease.Stale, PageSize: 7}
	session := lease.Session{
		ID:       300,
		Owner:    "o",
		Identity: "worker",
		TTL:      time.Minute,
		Until:    goldenRecord.LeaseUntil,
		Leases:   2,
	}

	result := lease.SessionResult{
		Session:      session,
		Now:          goldenResult.Now,
		Remaining:    time.Second,
		Detachments:  9,
		Acknowledged: 6,
		Detached:     []string{"k", "j"},
	}

	page := lease.SessionsPage{Sessions: []lease.Session{session}, Now: goldenResult.Now, Next: 300}
	renewed := wire.SessionResultToProto(result)
	listed := wire.SessionsPageToProto(page)
	renewed.Leader = wire.LeaderToProto(leader)
	listed.Leader = wire.LeaderToProto(leader)
	record := lease.Record{Key: "k", Session: 300}
	history := lease.HistoryPage{
		Entries: []lease.HistoryEntry{{Op: lease.OpRenew, Session: 300, Wall: time.UnixMilli(1).UTC()}},
	}

	return []golden{
		message("open session", must(wire.OpenSessionToProto(open)), wire.OpenSessionFromProto, protocol.MutationOf(open)),
		message("attach", must(wire.RenewToProto(attach)), wire.RenewFromProto, protocol.MutationOf(attach)),
		message("renew session", wire.RenewSessionToProto(renew), wire.RenewSessionFromProto, renew),
		message("list sessions", must(wire.SessionsToProto(list)), wire.SessionsFromProto, list),
		message("session result", renewed, wire.SessionResultFromProto, result),
		message("page of sessions", listed, wire.SessionsPageFromProto, page),
		message(
			"attached record",
			wire.RecordToProto(record),
			func(p *leasepb.Record) (lease.Record, error) { return wire.RecordFromProto(p) },
			record,
		),
		message("history with a session", wire.HistoryPageToProto(history), wire.HistoryPageFromProto, history),
	}
}

func goldenAdmin() []golden {
	evict := lease.EvictRequest{Key: "k", Epoch: 300, Mode: lease.EvictNow, By: "ops"}
	late := lease.EvictRequest{Key: "k", Epoch: 300, Mode: lease.EvictAtEnd}
	retire := lease.RetireRequest{Keys: []string{"k", "j"}, Mode: lease.RetireWithFloor, By: "ops"}
	// RetireFromProto returns a function that makes the mutation for one key. Compare that of the second key.
	readRetire := func(p *leasepb.RetireRequest) (protocol.Mutation, error) {
		return wire.RetireFromProto(p)(p.GetKeys()[1])
	}

	progress := lease.RestoreProgress{LastKey: "k", Keys: 300, Finished: true, HoldOff: time.Minute}
	jumped := lease.RestoreProgress{LastKey: "k", Keys: 300, BaseEpoch: 1 << 50}
	leader := &leasepb.Leader{Id: "n2", ApiAddr: "10.0.0.2:7201"}
	restoring := wire.ProgressToProto(progress)
	restoring.Leader = leader
	return []golden{
		message("evict now", wire.EvictToProto(evict), wire.EvictFromProto, protocol.MutationOf(evict)),
		message("evict", wire.EvictToProto(late), wire.EvictFromProto, protocol.MutationOf(late)),
		fieldsOnly("evicted", wire.MutationResultToProto(lease.Result{
			Record: lease.Record{Key: "k", Epoch: 3, Evicted: true},
		})),
		message("retire", wire.RetireToProto(retire), readRetire, protocol.RetireMutations(retire)[1]),
		fieldsOnly("retired", &leasepb.BatchResponse{
			Results: []*leasepb.BatchResult{
				{Result: &leasepb.BatchResult_Error{Error: wire.FailureToProto(&lease.InUseError{Key: "k"})}},
			},
			Leader: leader,
		}),
		fieldsOnly("save a backup", &leasepb.BackupRequest{}),
		fieldsOnly("a part of a backup", &leasepb.BackupResponse{Data: []byte("part")}),
		fieldsOnly("a step of a restore", &leasepb.RestoreRequest{Step: []byte("step")}),
		message("progress of a restore, with its epoch", wire.ProgressToProto(jumped), wire.ProgressFromProto, jumped),
		message("progress of a restore", restoring, wire.ProgressFromProto, progress),
	}
}

func goldenReads() []golden {
	get := lease.GetRequest{Key: "k", Consistency: lease.Stale}
	list := lease.ListRequest{
		Prefix:      "orgs/é",
		Selection:   lease.HeldOnly,
		Consistency: lease.Stale,
		PageSize:    7,
		PageToken:   "token",
	}

	history := lease.HistoryRequest{Key: "k", Consistency: lease.Stale, PageSize: 7, PageToken: "token"}
	prefixed := lease.HistoryRequest{Prefix: "orgs/é", FromIndex: 1 << 40, PageSize: 7}
	change := lease.MemberChange{Action: lease.MemberReplace, ID: "n3"}
	waiters := lease.WaitersRequest{Key: "k", Skip: 1000, PageSize: 7}
	one := lease.WatchRequest{Key: "k", After: lease.Position{ClusterID: "0123456789abcdef", Index: 1 << 40}}
	many := lease.WatchRequest{Prefix: "orgs/é", Renewals: true, Sync: true, Selection: lease.HeldOnly}
	return []golden{
		message("get", wire.GetToProto(get), wire.GetFromProto, get),
		message(
			"get, linearizable",
			wire.GetToProto(lease.GetRequest{Key: "k"}),
			wire.GetFromProto,
			lease.GetRequest{Key: "k"},
		),
		message("list", must(wire.ListToProto(list)), wire.ListFromProto, list),
		message("history of a prefix", must(wire.HistoryToProto(prefixed)), wire.HistoryFromProto, prefixed),
		message("history", must(wire.HistoryToProto(history)), wire.HistoryFromProto, history),
		message("watch a key after a position", wire.WatchToProto(one), wire.WatchFromProto, one),
		message("watch a prefix with a listing", wire.WatchToProto(many), wire.WatchFromProto, many),
		message("watch all", wire.WatchToProto(lease.WatchRequest{}), wire.WatchFromProto, lease.WatchRequest{}),
		message("waiters", must(wire.WaitersToProto(waiters)), wire.WaitersFromProto, waiters),
		fieldsOnly("status", &leasepb.StatusRequest{}),
		fieldsOnly("status of addresses", &leasepb.StatusRequest{AddressesOnly: true}),
		fieldsOnly("init", &leasepb.InitRequest{EpochFloor: 1 << 40, DryRun: true, ExpectedId: "c1"}),
		fieldsOnly("init for a restore", &leasepb.InitRequest{AwaitRestore: true}),
		fieldsOnly("init is done", &leasepb.InitResponse{Id: "c1", Existed: true}),
		fieldsOnly("init with any existing floor", &leasepb.InitRequest{EpochFloor: 1 << 50, AnyExistingFloor: true}),
		fieldsOnly("init has found floor 0", &leasepb.InitResponse{Id: "c1", Existed: true, EpochFloor: new(uint64(0))}),
		fieldsOnly("get settings", &leasepb.GetSettingsRequest{}),
		fieldsOnly("change settings", &leasepb.ChangeSettingsRequest{Settings: map[string]uint64{"max-keys": 1 << 40}}),
		message("a change of the members", wire.MemberChangeToProto(change), wire.MemberChangeFromProto, change),
		fieldsOnly("a batch of calls", &streampb.CallBatch{Calls: []*streampb.Call{
			{Id: 300, Method: streampb.Method_METHOD_RENEW, TimeoutMs: 2000, Request: []byte("request")},
			{Id: 299, Cancel: true},
		}}),
		fieldsOnly("call with a cluster ID", &streampb.Call{Id: 1, ClusterId: []byte("c1")}),
		fieldsOnly("forwarded call with a flow", &streampb.Call{Id: 1, Flow: []byte("a")}),
		fieldsOnly("reply with a cluster ID", &streampb.Reply{Id: 1, ClusterId: "c1"}),
		fieldsOnly("leader with an applied index", &leasepb.Leader{Id: "n1", AppliedIndex: new(uint64(7))}),
		fieldsOnly("a call that is traced", &streampb.CallBatch{Calls: []*streampb.Call{
			{
				Id:          1,
				Method:      streampb.Method_METHOD_GET,
				Request:     []byte("request"),
				Traceparent: []byte("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"),
			},
		}}),
		fieldsOnly("a batch of replies", &streampb.ReplyBatch{
			Replies: []*streampb.Reply{{Id: 300, Response: []byte("response")}, {Id: 301, Status: []byte("status")}},
		}),
	}
}

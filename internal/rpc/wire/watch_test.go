package wire_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

func TestWatchMessagesRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		req := lease.WatchRequest{
			Renewals:  rapid.Bool().Draw(t, "renewals"),
			Selection: lease.Selection(rapid.IntRange(0, 1).Draw(t, "selection")),
		}
		if rapid.Bool().Draw(t, "one key") {
			req.Key = rapid.StringMatching(`[a-z/]{1,9}`).Draw(t, "key")
		} else {
			req.Prefix = rapid.StringN(0, 9, -1).Draw(t, "prefix")
		}

		req.Sync = rapid.Bool().Draw(t, "sync")
		if !req.Sync {
			req.After = positions().Draw(t, "after")
		}

		gotReq, err := wire.WatchFromProto(roundTrip(t, wire.WatchToProto(req)))
		require.NoError(t, err)
		require.Equal(t, req, gotReq)

		u := lease.WatchUpdate{
			Records: rapid.SliceOfN(records(), 0, 3).Draw(t, "records"),
			Synced:  rapid.Bool().Draw(t, "synced"),
			Now:     instants().Draw(t, "now"),
			Events: rapid.SliceOfN(rapid.Custom(func(t *rapid.T) lease.Event {
				return lease.Event{
					Kind:   lease.EventKind(rapid.IntRange(1, 5).Draw(t, "kind")),
					Record: records().Draw(t, "record"),
					Index:  rapid.Uint64().Draw(t, "index"),
					At:     instants().Draw(t, "at"),
					Wall:   walls().Draw(t, "wall"),
				}
			}), 0, 3).Draw(t, "events"),
		}
		if rapid.Bool().Draw(t, "position") {
			u.Position = positions().Draw(t, "at")
		}
		if len(u.Records) == 0 {
			u.Records = nil
		}
		if len(u.Events) == 0 {
			u.Events = nil
		}

		got, err := wire.UpdateFromProto(roundTrip(t, wire.UpdateToProto(u)))
		require.NoError(t, err)
		require.Equal(t, u, got)
	})
}

func TestWatchUpdateRejectsInvalidFields(t *testing.T) {
	for name, p := range map[string]*leasepb.WatchResponse{
		"clock overflow":          {NowMs: 1<<63 - 1},
		"an event without record": {Events: []*leasepb.WatchEvent{{Event: "acquired"}}},
		"event time overflow": {
			Events: []*leasepb.WatchEvent{{Event: "acquired", Record: &leasepb.Record{Key: "k"}, AtMs: 1<<63 - 1}},
		},
		"expiry overflow":  {Records: []*leasepb.Record{{Key: "k", LeaseUntilMs: 1<<63 - 1}}},
		"invalid position": {Position: "c"},
	} {
		if _, err := wire.UpdateFromProto(p); err == nil {
			t.Errorf("%s: UpdateFromProto succeeded, want an error", name)
		}
	}
	u, err := wire.UpdateFromProto(&leasepb.WatchResponse{
		Events: []*leasepb.WatchEvent{{Event: "of a newer server", Record: &leasepb.Record{Key: "k"}}},
	})
	if err != nil || len(u.Events) != 1 || u.Events[0].Kind != 0 {
		t.Errorf("UpdateFromProto(unknown event) = %+v, %v, want 1 event of kind 0", u, err)
	}
}

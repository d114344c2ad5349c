package wire_test

import (
	"errors"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// roundTrip returns p after encoding and decoding.
func roundTrip[M proto.Message](t *rapid.T, p M) M {
	data, err := proto.Marshal(p)
	if err != nil {
		t.Fatalf("marshal: %v", err)
	}
	decoded := p.ProtoReflect().New().Interface()
	if err := proto.Unmarshal(data, decoded); err != nil {
		t.Fatalf("unmarshal: %v", err)
	}
	return decoded.(M)
}

func TestRecordsResultsAndPagesRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		a := results().Draw(t, "result")
		record, err := wire.RecordFromProto(roundTrip(t, wire.RecordToProto(a.Record)))
		require.NoError(t, err)
		require.Equal(t, a.Record, record)
		got, err := wire.ResultFromProto(roundTrip(t, wire.MutationResultToProto(a)))
		require.NoError(t, err)
		require.Equal(t, a, got)
		got, err = wire.ResultFromProto(roundTrip(t, wire.ReadResultToProto(a)))
		require.NoError(t, err)
		require.Equal(t, a, got)

		page := lease.ListPage{Now: a.Now, NextPageToken: rapid.String().Draw(t, "token")}
		for _, item := range rapid.SliceOfN(results(), 0, 4).Draw(t, "results") {
			// A page has one time for all its results, and a read changes nothing.
			item.Now = page.Now
			item.Changed = false
			page.Results = append(page.Results, item)
		}
		gotPage, err := wire.ListPageFromProto(roundTrip(t, wire.ListPageToProto(page)))
		require.NoError(t, err)
		require.Equal(t, page, gotPage)

		history := lease.HistoryPage{NextPageToken: page.NextPageToken, Entries: []lease.HistoryEntry{{
			Index: rapid.Uint64().Draw(t, "index"),
			Op:    lease.Op(rapid.IntRange(1, 4).Draw(t, "op")),
			Key:   a.Record.Key,
			Owner: a.Record.Owner,
			Epoch: a.Record.Epoch,
			At:    a.Now,
			Wall:  time.UnixMilli(rapid.Int64Range(1, 1<<42).Draw(t, "wall")).UTC(),
		}}}
		gotHistory, err := wire.HistoryPageFromProto(roundTrip(t, wire.HistoryPageToProto(history)))
		require.NoError(t, err)
		require.Equal(t, history, gotHistory)
	})
}

func TestRequestsRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		names := rapid.StringMatching(`[a-z]{1,9}`)
		values := rapid.StringMatching(`[a-z]{0,9}`)
		acquire := lease.AcquireRequest{
			Key:        rapid.StringMatching(`[a-zé/]{1,20}`).Draw(t, "key"),
			Owner:      "o",
			RequestID:  rapid.StringMatching(`[a-z]{0,20}`).Draw(t, "request id"),
			TTL:        time.Duration(rapid.Int64Range(100, 86400000).Draw(t, "ttl")) * time.Millisecond,
			Attributes: rapid.MapOfN(names, values, 1, 5).Draw(t, "attributes"),
		}
		p, err := wire.AcquireToProto(acquire)
		require.NoError(t, err)
		m, err := wire.AcquireFromProto(roundTrip(t, p))
		require.NoError(t, err)
		require.Equal(t, protocol.MutationOf(acquire), m)

		renew := lease.RenewRequest{
			Key:   acquire.Key,
			Owner: "o",
			Epoch: rapid.Uint64Range(1, lease.MaxEpoch).Draw(t, "epoch"),
			TTL:   acquire.TTL,
		}
		rp, err := wire.RenewToProto(renew)
		require.NoError(t, err)
		m, err = wire.RenewFromProto(roundTrip(t, rp))
		require.NoError(t, err)
		require.Equal(t, protocol.MutationOf(renew), m)

		release := lease.ReleaseRequest{Key: acquire.Key, Owner: "o", Epoch: renew.Epoch}
		m, err = wire.ReleaseFromProto(roundTrip(t, wire.ReleaseToProto(release)))
		require.NoError(t, err)
		require.Equal(t, protocol.MutationOf(release), m)
		forget := lease.ForgetRequest{Key: release.Key, Owner: release.Owner, Epoch: release.Epoch}
		m, err = wire.ForgetFromProto(roundTrip(t, wire.ForgetToProto(forget)))
		require.NoError(t, err)
		require.Equal(t, protocol.MutationOf(forget), m)
	})
}

func TestReadRequestsRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		consistency := lease.Consistency(rapid.IntRange(0, 1).Draw(t, "consistency"))
		get := lease.GetRequest{Key: "k", Consistency: consistency}
		gotGet, err := wire.GetFromProto(roundTrip(t, wire.GetToProto(get)))
		require.NoError(t, err)
		require.Equal(t, get, gotGet)

		size := rapid.IntRange(1, lease.MaxPageSize).Draw(t, "size")
		list := lease.ListRequest{
			Prefix:      rapid.StringN(0, 9, -1).Draw(t, "prefix"),
			Selection:   lease.Selection(rapid.IntRange(0, 1).Draw(t, "selection")),
			Consistency: consistency,
			PageSize:    size,
			PageToken:   "t",
		}
		lp, err := wire.ListToProto(list)
		require.NoError(t, err)
		gotList, err := wire.ListFromProto(roundTrip(t, lp))
		require.NoError(t, err)
		require.Equal(t, list, gotList)

		history := lease.HistoryRequest{Key: "k", Consistency: consistency, PageSize: size, PageToken: "t"}
		hp, err := wire.HistoryToProto(history)
		require.NoError(t, err)
		gotHistory, err := wire.HistoryFromProto(roundTrip(t, hp))
		require.NoError(t, err)
		require.Equal(t, history, gotHistory)
	})
}

// The protocol has whole milliseconds, and rounds to the safe side. A holder must not think that it has more time than
// it has, and anyone else must not think that a held key is free.
func TestRemainingIsRoundedDownForAHolderAndUpForAReader(t *testing.T) {
	for _, c := range []struct {
		remaining time.Duration
		down, up  int32
	}{
		{remaining: 0, down: 0, up: 0},
		{remaining: 1, down: 0, up: 1},
		{remaining: time.Millisecond - 1, down: 0, up: 1},
		{remaining: time.Millisecond, down: 1, up: 1},
		{remaining: time.Millisecond + 1, down: 1, up: 2},
		{remaining: lease.MaxTTL, down: 86400000, up: 86400000},
	} {
		a := lease.Result{Remaining: c.remaining}
		if got := wire.MutationResultToProto(a).GetRemainingMs(); got != c.down {
			t.Errorf("mutation: %v is %d ms, want %d", c.remaining, got, c.down)
		}
		if got := wire.ReadResultToProto(a).GetRemainingMs(); got != c.up {
			t.Errorf("read: %v is %d ms, want %d", c.remaining, got, c.up)
		}
		got := wire.FailureToProto(&lease.HeldError{Remaining: c.remaining}).GetRecord().GetRemainingMs()
		if got != c.up {
			t.Errorf("rejection: %v is %d ms, want %d", c.remaining, got, c.up)
		}
		got = wire.ListPageToProto(lease.ListPage{Results: []lease.Result{a}}).GetLeases()[0].GetRemainingMs()
		if got != c.up {
			t.Errorf("listing: %v is %d ms, want %d", c.remaining, got, c.up)
		}
	}
}

// A TTL must be a whole number of milliseconds from 100 ms to 24 h. The values just above 1<<32 would look
// valid if they were truncated to 32 bits.
func TestOverflowIsRejected(t *testing.T) {
	for _, ttl := range []int32{math.MinInt32, -1, 0, 99, 86400001, math.MaxInt32} {
		_, err := wire.AcquireFromProto(&leasepb.AcquireRequest{Key: "k", Owner: "o", TtlMs: ttl})
		wantInvalid(t, err, "ttl")
		_, err = wire.RenewFromProto(&leasepb.RenewRequest{Key: "k", Owner: "o", Epoch: 1, TtlMs: ttl})
		wantInvalid(t, err, "ttl")
	}
	for _, ttl := range []time.Duration{
		1,
		time.Second + 1,
		-1,
		1500 * time.Microsecond,
		(1<<32 + 1000) * time.Millisecond,
	} {
		_, err := wire.AcquireToProto(lease.AcquireRequest{Key: "k", Owner: "o", TTL: ttl})
		wantInvalid(t, err, "ttl")
		_, err = wire.RenewToProto(lease.RenewRequest{Key: "k", Owner: "o", Epoch: 1, TTL: ttl})
		wantInvalid(t, err, "ttl")
	}
	_, err := wire.ListToProto(lease.ListRequest{PageSize: min(1<<32+1, math.MaxInt)})
	wantInvalid(t, err, "page_size")
	_, err = wire.HistoryToProto(lease.HistoryRequest{PageToken: "\xff"})
	wantInvalid(t, err, "page_token")
	// Responses are validated too: these lack a key, or have a time that is out of range.
	for _, p := range []*leasepb.Result{
		nil,
		{},
		{Key: "k", LeaseUntilMs: math.MaxInt64},
		{Key: "k", NowMs: math.MinInt64},
		{Key: "k", RemainingMs: -1},
		{Key: "k", NowMs: math.NaN()},
	} {
		if a, err := wire.ResultFromProto(p); err == nil {
			t.Errorf("ResultFromProto(%v) = %v, want an error", p, a)
		}
	}
}

// A newer server may report an operation that this client does not know. The rest of the entry must still decode.
func TestUnknownOperationsAreAccepted(t *testing.T) {
	page, err := wire.HistoryPageFromProto(&leasepb.HistoryResponse{Entries: []*leasepb.HistoryEntry{{Op: "lend", Epoch: 3}}})
	if err != nil || page.Entries[0].Op != 0 || page.Entries[0].Epoch != 3 {
		t.Errorf("HistoryPageFromProto = %v, %v, want op 0 at epoch 3", page, err)
	}
}

func wantInvalid(t *testing.T, err error, field string) {
	t.Helper()
	var invalid *lease.InvalidError
	if !errors.As(err, &invalid) || invalid.Field != field || invalid.Limit == "" {
		t.Errorf("got %v, want an InvalidError for %s", err, field)
	}
}

func FuzzResultFromProto(f *testing.F) {
	seed, _ := proto.Marshal(wire.ReadResultToProto(lease.Result{Record: lease.Record{Key: "k", Owner: "o", Epoch: 1}}))
	f.Add(seed)
	f.Fuzz(func(t *testing.T, data []byte) {
		var p leasepb.Result
		if proto.Unmarshal(data, &p) != nil {
			return
		}
		a, err := wire.ResultFromProto(&p)
		if err == nil && a.Remaining < 0 {
			t.Errorf("negative time remains: %v", a)
		}
	})
}

func FuzzAcquireFromProto(f *testing.F) {
	seed, _ := proto.Marshal(&leasepb.AcquireRequest{Key: "k", Owner: "o", TtlMs: 1000})
	f.Add(seed)
	f.Fuzz(func(t *testing.T, data []byte) {
		var p leasepb.AcquireRequest
		if proto.Unmarshal(data, &p) != nil {
			return
		}
		if m, err := wire.AcquireFromProto(&p); err == nil && m.Validate() != nil {
			t.Errorf("AcquireFromProto accepted the invalid mutation %v", m)
		}
	})
}

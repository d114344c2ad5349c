package raftcompat

import (
	"errors"
	"slices"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// raft limits its log cache and its requests only by the number of entries. These tests cover the wrappers that also
// limit them in bytes.

// entrySizes stores the sizes of the log's entries as running totals. The test changes it at random, and compares its
// answers with those from a plain list of sizes, the model.
func TestEntrySizes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var sizes entrySizes
		var model []uint64 // model[i] is the size of the entry at index first+i
		first := uint64(0)
		last := func() uint64 { return first + uint64(len(model)) - 1 }
		sum := func(values []uint64) (total uint64) {
			for _, n := range values {
				total += n
			}
			return total
		}
		t.Repeat(map[string]func(*rapid.T){
			"append": func(t *rapid.T) {
				gap := rapid.Uint64Range(1, 5).Draw(t, "gap") // 1 is the next index
				index := gap
				if len(model) > 0 {
					index = last() + gap
					if gap > 1 { // skipping an index discards the earlier entries
						model = nil
					}
				}
				if len(model) == 0 {
					first = index
				}
				size := rapid.Uint64Range(0, 9).Draw(t, "size")
				model = append(model, size)
				sizes.append(index, size)
			},
			"remove the first": func(t *rapid.T) {
				if len(model) == 0 {
					return
				}
				n := rapid.IntRange(1, len(model)).Draw(t, "n")
				sizes.remove(0, first+uint64(n)-1)
				model, first = model[n:], first+uint64(n)
			},
			"remove the last": func(t *rapid.T) {
				if len(model) == 0 {
					return
				}
				n := rapid.IntRange(1, len(model)).Draw(t, "n")
				sizes.remove(last()-uint64(n)+1, last()+7) // the range may extend beyond the log
				model = model[:len(model)-n]
			},
			"": func(t *rapid.T) { // rapid runs this check after every action
				// tail is the number of the newest entries that fit into bytes.
				bytes := rapid.Uint64Range(0, 50).Draw(t, "bytes")
				want := 0
				for want < len(model) && sum(model[len(model)-want-1:]) <= bytes {
					want++
				}
				if got := sizes.tail(bytes); got != uint64(want) {
					t.Errorf("tail(%d) of %v = %d, want %d", bytes, model, got, want)
				}
				// total less through(index) is the size of the entries after index.
				for i := range model {
					index := first + uint64(i)
					if got := sizes.total() - sizes.through(index); got != sum(model[i+1:]) {
						t.Errorf("bytes after index %d of %v (first index %d) = %d, want %d",
							index, model, first, got, sum(model[i+1:]))
					}
				}
			},
		})
	})
}

// bigEntries returns consecutive entries of that size.
func bigEntries(first uint64, n, size int) []*raft.Log {
	var entries []*raft.Log
	for i := range n {
		entries = append(entries, &raft.Log{Index: first + uint64(i), Data: make([]byte, size)})
	}
	return entries
}

func TestLogCacheHasByteLimit(t *testing.T) {
	store := raft.NewInmemStore()
	const cachedEntries, cachedBytes = 256, 16 << 20
	limits := Limits{CacheEntries: cachedEntries, CacheBytes: cachedBytes}
	log, err := newBoundedLog(store, limits)
	require.NoError(t, err)

	// Large entries reach the limit on bytes first. Those that are not cached can still be read.
	require.NoError(t, log.StoreLogs(bigEntries(1, cachedEntries, 512<<10)))
	if len(log.newest) == 0 || log.cached > cachedBytes {
		t.Errorf("%d entries of %d bytes are cached, want at most %d", len(log.newest), log.cached, cachedBytes)
	}
	for _, index := range []uint64{1, cachedEntries} { // one that is not cached, and one that is
		var entry raft.Log
		if err := log.GetLog(index, &entry); err != nil || entry.Index != index || len(entry.Data) != 512<<10 {
			t.Errorf("GetLog(%d) = %v with index %d and %d bytes, want that entry with 512 KiB",
				index, err, entry.Index, len(entry.Data))
		}
	}

	// Small entries reach the limit on their number.
	require.NoError(t, log.StoreLogs(bigEntries(cachedEntries+1, 2*cachedEntries, 1)))
	if len(log.newest) != cachedEntries {
		t.Errorf("%d entries are cached, want at most %d", len(log.newest), cachedEntries)
	}

	// The cache does not return deleted entries.
	require.NoError(t, log.DeleteRange(3*cachedEntries-1, 3*cachedEntries))
	var entry raft.Log
	if err := log.GetLog(3*cachedEntries, &entry); !errors.Is(err, raft.ErrLogNotFound) {
		t.Errorf("GetLog(deleted entry) = %v, want ErrLogNotFound", err)
	}

	// A reopened log has the same size and number of entries after an index.
	reopened, err := newBoundedLog(store, limits)
	require.NoError(t, err)
	bytes, entries := log.After(10)
	reopenedBytes, reopenedEntries := reopened.After(10)
	require.Equal(t, bytes, reopenedBytes)
	require.Equal(t, entries, reopenedEntries)
	const lastIndex = 3*cachedEntries - 2 // the last two were deleted
	require.EqualValues(t, lastIndex-10, reopenedEntries)
}

// recordingTransport is a transport that accepts all requests and records the entries in them.
type recordingTransport struct {
	Transport
	sent [][]uint64
}

func (r *recordingTransport) AppendEntries(
	_ raft.ServerID, _ raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	var indexes []uint64
	for _, entry := range args.Entries {
		indexes = append(indexes, entry.Index)
	}
	r.sent = append(r.sent, indexes)
	resp.Success = true
	return nil
}

// A request carries at most 4 MiB of entries, but always at least one entry. The limiter must also shorten the caller's
// args.Entries to what it has sent, because raft continues after the last of those.
func TestAppendEntriesHasByteLimit(t *testing.T) {
	sent := &recordingTransport{}
	w := &appendLimiter{Transport: sent, maxBytes: 4 << 20}
	for _, c := range []struct {
		sizes []int // of the entries that raft offers
		want  int   // how many are sent
	}{
		{sizes: nil, want: 0},
		{sizes: []int{1, 2, 3}, want: 3},
		{sizes: slices.Repeat([]int{512 << 10}, 64), want: 7}, // with their overhead, 8 would exceed 4 MiB
		{sizes: []int{5 << 20, 1}, want: 1},
		{sizes: []int{1, 5 << 20}, want: 1},
		{sizes: []int{3 << 20, 1, 2 << 20, 1}, want: 2}, // the last would fit, but leave a gap
	} {
		args := &raft.AppendEntriesRequest{}
		for i, size := range c.sizes {
			args.Entries = append(args.Entries, bigEntries(uint64(i+1), 1, size)...)
		}
		require.NoError(t, w.AppendEntries("b", "b", args, &raft.AppendEntriesResponse{}))
		if got := len(sent.sent[len(sent.sent)-1]); got != c.want || len(args.Entries) != c.want {
			t.Errorf("%d of %d entries were sent, and args have %d: want %d",
				got, len(c.sizes), len(args.Entries), c.want)
		}
	}
}

// On the leader, the entry that raft stores is part of a larger object, its future, which also has the response. The
// cache must copy the entry, or it would keep all that in memory.
func TestLogCacheDoesNotRetainFutures(t *testing.T) {
	l, err := newBoundedLog(raft.NewInmemStore(), Limits{CacheEntries: 1, CacheBytes: 1 << 10})
	require.NoError(t, err)
	entry := &raft.Log{Index: 1}
	if err := l.StoreLog(entry); err != nil || l.newest[0] == entry {
		t.Errorf("the cache points to the caller's entry; error: %v", err)
	}
}

// If a follower's log does not match, raft goes back by one entry per request, and would send a full batch every time.
// So after a rejection, the limiter sends at most probeBytes, until a request succeeds. Here raft offers two entries
// of that size each time.
func TestAppendLimiterSendsLittleAfterMismatch(t *testing.T) {
	peer := &heldTransport{arrived: make(chan struct{}, 1), release: make(chan raft.AppendEntriesResponse, 1)}
	limiter := &appendLimiter{Transport: peer, maxBytes: 4 << 20}
	entry := &raft.Log{Data: make([]byte, probeBytes)}
	for i, step := range []struct {
		sent    int  // how many entries the request must have
		matches bool // the follower's response to it
	}{
		{sent: 2, matches: false},
		{sent: 1, matches: false},
		{sent: 1, matches: true},
		{sent: 2, matches: true},
	} {
		args := &raft.AppendEntriesRequest{Entries: []*raft.Log{entry, entry}}
		peer.release <- raft.AppendEntriesResponse{Success: step.matches}
		err := limiter.AppendEntries("b", "b", args, &raft.AppendEntriesResponse{})
		if err != nil || len(args.Entries) != step.sent {
			t.Errorf("request %d sent %d entries: %v, want %d", i, len(args.Entries), err, step.sent)
		}
		<-peer.arrived
	}
}

package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// m is an FSM for which the test plays raft. m.do and m.mustApply apply mutations as one log entry, at the time
// m.since. m.history(key, pageSize) reads all pages of a key's history, or with an empty key, of the history of all
// keys.

func keysOf(view query.ListView) string {
	var keys []string
	for _, r := range view.Records {
		keys = append(keys, r.Key)
	}
	return strings.Join(keys, " ")
}

// Of six keys, b2 and b3 are free. Each case expects the keys of one page, and the last key that the page has examined
// (next), even if that key was filtered out. For MaxBytes, a record counts as its key and owner, so a and b1 take
// 6 + 7 = 13 bytes.
func TestListPages(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	for _, key := range []string{"a", "b1", "b2", "b3", "b4", "c"} {
		m.mustApply(acquire(key, "owner", "", time.Second))
	}
	m.mustApply(release("b2", "owner", 1))
	m.mustApply(release("b3", "owner", 1))
	for name, c := range map[string]struct {
		query query.List
		keys  string
		next  string
		more  bool
	}{
		"all":              {query: query.List{}, keys: "a b1 b2 b3 b4 c", next: "c"},
		"prefix":           {query: query.List{Prefix: "b"}, keys: "b1 b2 b3 b4", next: "b4"},
		"limit":            {query: query.List{Prefix: "b", Limit: 2}, keys: "b1 b2", next: "b2", more: true},
		"limit at the end": {query: query.List{Prefix: "b", Limit: 4}, keys: "b1 b2 b3 b4", next: "b4"},
		"after": {
			query: query.List{Prefix: "b", After: "b2", Limit: 1},
			keys:  "b3",
			next:  "b3",
			more:  true,
		},
		"after a missing key":    {query: query.List{Prefix: "b", After: "b11"}, keys: "b2 b3 b4", next: "b4"},
		"after before prefix":    {query: query.List{Prefix: "b", After: "a"}, keys: "b1 b2 b3 b4", next: "b4"},
		"after the last":         {query: query.List{Prefix: "b", After: "b4"}, keys: "", next: "b4"},
		"bytes":                  {query: query.List{MaxBytes: 13}, keys: "a b1", next: "b1", more: true},
		"bytes below one record": {query: query.List{MaxBytes: 1}, keys: "a", next: "a", more: true},
		"held": {
			query: query.List{Selection: lease.HeldOnly, Prefix: "b"},
			keys:  "b1 b4",
			next:  "b4",
		},
		"examined": {
			query: query.List{Selection: lease.HeldOnly, MaxExamined: 3},
			keys:  "a b1",
			next:  "b2",
			more:  true,
		},
		"examined and no hits": {
			query: query.List{Selection: lease.HeldOnly, After: "b1", MaxExamined: 2},
			keys:  "",
			next:  "b3",
			more:  true,
		},
		"no such prefix": {query: query.List{Prefix: "x"}, keys: "", next: ""},
	} {
		view, err := m.List(c.query)
		if err != nil || keysOf(view) != c.keys || view.Next != c.next || view.More != c.more || view.Now != instant(0) {
			t.Errorf("List(%s) = %q next %q more %v, %v; want %+v", name, keysOf(view), view.Next, view.More, err, c)
		}
	}
}

// A page ends at the first item that does not fit, even if a later one would. Wherever that is, the pages together
// have every item once, in order.
func TestPagesOfMixedSizesSkipNothing(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	var keys, owners []string
	for i, length := range []int{1, 90, 2, 40, 200, 1, 1, 70, 3} {
		keys = append(keys, fmt.Sprint(i, strings.Repeat("k", length)))
		m.do(acquire(keys[i], "o", "", time.Second))
	}
	for i, length := range []int{60, 1, 100, 2, 30} {
		owner := strings.Repeat("o", length)
		owners = append(owners, owner, owner)
		m.do(acquire("z", owner, "", time.Second), release("z", owner, uint64(i+1)))
	}
	history := func(q query.History, field func(lease.HistoryEntry) string) (all []string) {
		for more := true; more; {
			view, err := m.History(q)
			require.NoError(t, err)
			for _, e := range view.Entries {
				all = append(all, field(e))
			}
			q.After, more = view.Next, view.More
		}
		return all
	}

	for maxBytes := 1; maxBytes < 450; maxBytes += 7 {
		var listed []string
		for view := (query.ListView{More: true}); view.More; {
			var err error
			view, err = m.List(query.List{After: view.Next, MaxBytes: maxBytes})
			require.NoError(t, err)
			listed = append(listed, strings.Fields(keysOf(view))...)
		}
		require.Equal(t, slices.Concat(keys, []string{"z"}), listed, "pages of %d bytes", maxBytes)
		require.Equal(t, slices.Concat(keys, slices.Repeat([]string{"z"}, len(owners))),
			history(query.History{MaxBytes: maxBytes}, func(e lease.HistoryEntry) string { return e.Key }))
		require.Equal(t, owners,
			history(query.History{Key: "z", MaxBytes: maxBytes}, func(e lease.HistoryEntry) string { return e.Owner }))
	}
}

// All four operations are in log entry 2, where their positions ("ordinals") are 0 to 3. next is the ordinal of the
// last operation that the page has examined. For MaxBytes, each operation counts as 6 bytes, its key and owner.
func TestHistoryPages(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	m.do(
		acquire("a", "owner", "", time.Second),
		acquire("b", "owner", "", time.Second),
		renew("a", "owner", 1, 2*time.Second),
		release("a", "owner", 1),
	)
	for name, c := range map[string]struct {
		query query.History
		ops   string
		next  uint32
		more  bool
	}{
		"all":   {query: query.History{}, ops: "acquire acquire renew release", next: 3},
		"limit": {query: query.History{Limit: 3}, ops: "acquire acquire renew", next: 2, more: true},
		"after": {
			query: query.History{After: query.OpPosition{Index: 2, Ordinal: 1}},
			ops:   "renew release",
			next:  3,
		},
		"after the last":   {query: query.History{After: query.OpPosition{Index: 2, Ordinal: 3}}, ops: "", next: 3},
		"key":              {query: query.History{Key: "a"}, ops: "acquire renew release", next: 3},
		"prefix":           {query: query.History{Prefix: "b"}, ops: "acquire", next: 3},
		"prefix, limit":    {query: query.History{Prefix: "a", Limit: 2}, ops: "acquire renew", next: 2, more: true},
		"prefix, no match": {query: query.History{Prefix: "ab"}, ops: "", next: 3},
		"key, limit":       {query: query.History{Key: "a", Limit: 2}, ops: "acquire renew", next: 2, more: true},
		"key, after": {
			query: query.History{Key: "a", After: query.OpPosition{Index: 2, Ordinal: 1}},
			ops:   "renew release",
			next:  3,
		},
		"key, bytes": {
			query: query.History{Key: "a", MaxBytes: 12},
			ops:   "acquire renew",
			next:  2,
			more:  true,
		},
		"key, 1 byte":      {query: query.History{Key: "a", MaxBytes: 1}, ops: "acquire", next: 0, more: true},
		"bytes":            {query: query.History{MaxBytes: 12}, ops: "acquire acquire", next: 1, more: true},
		"unknown key":      {query: query.History{Key: "c"}, ops: "", next: 0},
		"key at the limit": {query: query.History{Key: "b", Limit: 1}, ops: "acquire", next: 1},
		"all at the limit": {query: query.History{Limit: 4}, ops: "acquire acquire renew release", next: 3},
	} {
		view, err := m.History(c.query)
		var ops []string
		for _, e := range view.Entries {
			ops = append(ops, e.Op.String())
		}
		if got := strings.Join(ops, " "); err != nil || got != c.ops || view.Next.Ordinal != c.next || view.More != c.more {
			t.Errorf("History(%s) = %q next %v more %v, %v; want %+v", name, got, view.Next, view.More, err, c)
		}
	}
	for i, e := range m.history("", 1) {
		want := lease.HistoryEntry{
			Index: 2,
			Op:    e.Op,
			Key:   []string{"a", "b", "a", "a"}[i],
			Owner: "owner",
			Epoch: 1,
			At:    instant(0),
			Wall:  startTime,
		}
		if e != want {
			t.Errorf("history entry %d = %v, want %v", i, e, want)
		}
	}
}

// The history of all keys only refers to operations, which are stored in the keys' records. Here it refers to 9,000
// renewals, of which the record retains only the last. A page must end after a limited number of such dead references,
// even though it is almost empty.
func TestHistoryPageLimitsScanOfTrimmedOperations(t *testing.T) {
	m := openMachine(t, fsm.Settings{HistoryRenewals: 1})
	m.mustApply(acquire("k", "x", "", time.Second))
	renewals := make([]protocol.Mutation, 1000)
	for range 9 {
		for i := range renewals {
			// Each renewal extends the lease slightly.
			ttl := time.Second + time.Duration(m.index)*time.Second + time.Duration(i)*time.Millisecond
			renewals[i] = renew("k", "x", 1, ttl)
		}
		m.do(renewals...)
	}
	view, err := m.History(query.History{})
	if err != nil || len(view.Entries) != 1 || !view.More {
		t.Errorf("History() = %d entries, more %v, %v; want 1 entry and more", len(view.Entries), view.More, err)
	}
	if all := m.history("", 10); len(all) != 2 {
		t.Errorf("full history = %v, want 2 entries", all)
	}
}

// Concurrent readers see consistent states while entries are applied and snapshots are restored.
func TestViewsAreConsistentDuringWrites(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	const pairs = 20
	// Both keys of a pair are granted by one entry, so they are equal in every state.
	step := func() {
		m.since += time.Second
		var mutations []protocol.Mutation
		for i := range pairs {
			mutations = append(mutations, acquire(fmt.Sprintf("left-%02d", i), "x", "", time.Second), acquire(fmt.Sprintf("right-%02d", i), "x", "", time.Second))
		}
		m.do(mutations...)
	}
	step()
	done := make(chan struct{})
	var readers sync.WaitGroup
	for range 4 {
		readers.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}
				if fault := checkViews(m.FSM, pairs); fault != nil {
					t.Error(fault)
					return
				}
			}
		})
	}
	for i := range testsize.Pick(100, 40) {
		step()
		if i%20 == 19 {
			assert.NoError(t, m.restore(m.snapshot()))
		}
	}
	close(done)
	readers.Wait()
}

// checkViews checks what holds after every step of the test above: all keys have the same epoch, and a full second
// left.
func checkViews(f *fsm.FSM, pairs int) error {
	if digests := f.Digests(); digests[len(digests)-1].Index > f.AppliedIndex() || f.Keys() != uint64(2*pairs) {
		return fmt.Errorf("wrong key count %d, or a digest beyond the applied index", f.Keys())
	}
	if now, end := f.Clock(); end < now {
		return fmt.Errorf("latest expiry %d is before the current time %d", end, now)
	}
	view, err := f.List(query.List{})
	if err != nil || len(view.Records) != 2*pairs {
		return fmt.Errorf("%d records, %w", len(view.Records), err)
	}
	if i := slices.IndexFunc(view.Records, func(r lease.Record) bool { return r.Epoch != view.Records[0].Epoch }); i >= 0 {
		return fmt.Errorf("List() returned different epochs: %v and %v", view.Records[i], view.Records[0])
	}
	one, err := f.Get("left-00")
	if err != nil || one.Record.LeaseUntil != one.Now.Add(time.Second) {
		return fmt.Errorf("Get() = %v at %d, %w; want 1s remaining", one.Record, one.Now, err)
	}
	_, err = f.History(query.History{Limit: 50})
	return err
}

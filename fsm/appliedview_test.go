package fsm_test

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// The state machine keeps changed records in a write buffer, and later flushes ("commits") them to its state file. m is
// a machine (harness_test.go), and m.do applies one log entry. m.Uncommitted counts the records in the buffer.

// Each kind of read must see a grant that is still in the write buffer. Get leaves the buffer alone, while the reads
// that scan flush it first.
func TestReadsSeeUnflushedWrites(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	m.do(acquire("a", "x", "", time.Minute))
	checkUncommitted := func(when string, want int) {
		t.Helper()
		if got := m.Uncommitted(); got != want {
			t.Errorf("%s: Uncommitted() = %d, want %d", when, got, want)
		}
	}
	for name, read := range map[string]func() (lease.Record, error){
		"get": func() (lease.Record, error) {
			view, err := m.Get("a")
			checkUncommitted("after a get", 1)
			return view.Record, err
		},
		"list": func() (lease.Record, error) {
			view, err := m.List(query.List{})
			if err != nil || len(view.Records) != 1 {
				return lease.Record{}, fmt.Errorf("%d records, %v", len(view.Records), err)
			}
			checkUncommitted("after a list", 0)
			return view.Records[0], nil
		},
		"snapshot": func() (lease.Record, error) {
			other := newMachine(t)
			if err := other.restore(m.snapshot()); err != nil {
				return lease.Record{}, err
			}
			checkUncommitted("after a snapshot", 0)
			view, err := other.Get("a")
			return view.Record, err
		},
		"history": func() (lease.Record, error) {
			view, err := m.History(query.History{})
			if err != nil || len(view.Entries) == 0 {
				return lease.Record{}, fmt.Errorf("%d entries, %v", len(view.Entries), err)
			}
			last := view.Entries[len(view.Entries)-1]
			return lease.Record{Key: last.Key, Owner: last.Owner, Epoch: last.Epoch}, nil
		},
	} {
		m.do(release("a", m.mustGet("a").Owner, m.mustGet("a").Epoch))
		m.do(acquire("a", name, "", time.Minute))
		want := m.mustGet("a").Epoch
		if r, err := read(); err != nil || r.Owner != name || r.Epoch != want {
			t.Errorf("%s = %+v, %v; want epoch %d and owner %q", name, r, err, want, name)
		}
	}
}

func (m *machine) mustGet(key string) lease.Record {
	view, err := m.Get(key)
	if err != nil {
		panic(err)
	}
	return view.Record
}

// The buffer is flushed when it has 1,024 records. Buffered records can keep log entries in memory, so it is also
// flushed after 8 MiB of entries, however few records they have changed.
func TestWriteBufferIsBounded(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	highest := 0
	for i := range 1500 {
		m.do(acquire(fmt.Sprint("k", i), "x", "", time.Minute))
		highest = max(highest, m.Uncommitted())
	}
	if highest < 500 || highest > 1024 {
		t.Errorf("peak Uncommitted() = %d, want 500 to 1024", highest)
	}

	// Send large entries for only ten keys.
	long := map[string]string{"a": string(make([]byte, 1000))}
	for i := range 20_000 {
		r := acquire(fmt.Sprint("k", i%10), "y", "", time.Minute)
		r.Attributes = long
		m.do(r) // rejected, but its size counts
		m.do(release(fmt.Sprint("k", i%10), "x", 1))
		if m.Uncommitted() == 0 && i > 10 {
			return // the buffer was flushed
		}
	}
	t.Error("no flush after 20 MB of entries for ten records")
}

// Each of these reads flushes the buffer. If that fails, the read must fail, and so must later reads and entries.
func TestCommitFailureStopsNode(t *testing.T) {
	for name, read := range map[string]func(m *machine) error{
		"list":     func(m *machine) error { _, err := m.List(query.List{}); return err },
		"history":  func(m *machine) error { _, err := m.History(query.History{}); return err },
		"snapshot": func(m *machine) error { return m.persist(&sink{}) },
		"verify":   func(m *machine) error { _, err := m.Verify(); return err },
	} {
		t.Run(name, func(t *testing.T) {
			m := openMachine(t, fsm.Settings{})
			m.do(acquire("a", "x", "", time.Minute))
			require.NoError(t, m.BreakCommit())
			if view, err := m.Get("a"); err != nil || view.Record.Owner != "x" {
				t.Errorf("Get() before the commit = %+v, %v; want owner x", view, err)
			}
			if err := read(m); err == nil {
				t.Error("first read succeeded, want the commit error")
			}
			if err := read(m); err == nil {
				t.Error("second read returned stale state, want the commit error")
			}
			checkStopped(t, m, []any{m.log(batch(m.stamp()))})
		})
	}
}

// A key is granted 600 more times, and the state file is replaced after every 100 grants. Concurrent readers
// must never see an epoch, the clock or the index decrease.
func TestReadsAreMonotonicAcrossCommitsAndRestores(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	m.do(acquire("k", "x", "", time.Minute))
	done := make(chan struct{})
	var readers sync.WaitGroup
	for range 2 {
		readers.Go(func() {
			var last query.View
			for {
				select {
				case <-done:
					return
				default:
				}
				view, err := m.Get("k")
				if err != nil || view.Record.Epoch < last.Record.Epoch || view.Now < last.Now {
					t.Errorf("Get() regressed from %+v to %+v, %v", last, view, err)
					return
				}
				last = view
			}
		})
	}
	readers.Go(func() {
		var last uint64
		for {
			select {
			case <-done:
				return
			default:
			}
			applied := m.AppliedIndex()
			view, err := m.List(query.List{})
			if err != nil || view.Index < last || view.Index < applied {
				t.Errorf("applied index %d: List() returned index %d after %d, %v; want no regression",
					applied, view.Index, last, err)
				return
			}
			last = view.Index
		}
	})
	for epoch := range uint64(600) {
		m.do(release("k", "x", epoch+1), acquire("k", "x", "", time.Minute))
		if epoch%100 == 99 {
			require.NoError(t, m.restore(m.snapshot()))
		}
	}
	close(done)
	readers.Wait()
	if epoch := m.mustGet("k").Epoch; epoch != 601 {
		t.Errorf("epoch %d, want 601", epoch)
	}
}

func TestCloseDiscardsUnflushedWrites(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	m.do(acquire("a", "x", "", time.Minute))
	require.NoError(t, m.Close())
	if _, err := m.Get("a"); !errors.Is(err, fsm.ErrClosed) {
		t.Errorf("Get() after Close = %v, want ErrClosed", err)
	}
}

func TestStateIsReadableAfterUnknownEntry(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	m.do(acquire("a", "x", "", time.Minute))
	m.log([]byte("of a newer version"))
	checkStopped(t, m, nil)
	stats, err := m.Verify()
	if err != nil || stats.Keys != 1 {
		t.Errorf("Verify() = %+v, %v; want 1 key", stats, err)
	}
}

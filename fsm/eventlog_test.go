package fsm_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// These tests cover the event log, which turns applied entries into events for watchers. It runs in the background, so
// it can lag behind the FSM.
//
// A machine (harness_test.go) is an FSM that the test feeds. m.do applies its arguments as one log entry at the time
// m.since, and without arguments only advances the clock. m.index is the index of the last entry.

// eventModel is a second, minimal implementation of the events of a log.
type eventModel struct {
	now    lease.Instant
	live   map[string]lease.Record
	events []lease.Event
}

// apply applies a log entry, given the outcomes of its mutations.
func (m *eventModel) apply(index uint64, stamp fsm.Stamp, ops []protocol.Mutation, outcomes []protocol.Outcome) {
	m.now = max(m.now, stamp.Reading)
	m.expire(index, stamp)
	for i, o := range outcomes {
		// A session's renewal extends its leases, without an event.
		for key, r := range m.live {
			if o.Session != nil && r.Session == o.Session.Session.ID {
				r.LeaseUntil = max(r.LeaseUntil, o.Session.Session.Until)
				m.live[key] = r
			}
		}

		// An operation counts if it has changed a record. The renewal of a lease counts even if it has not.
		counts := o.Err == nil && (o.Result.Changed || ops[i].Op == lease.OpRenew)
		if !counts {
			continue
		}
		r := o.Result.Record
		if ops[i].Op != protocol.OpDetach { // a lease leaves its session without an event
			m.events = append(m.events, lease.Event{
				Kind:   protocol.EventKindOf(ops[i].Op),
				Record: r,
				By:     ops[i].By,
				Index:  index,
				At:     m.now,
				Wall:   stamp.Wall,
			})
		}
		if ops[i].Op == lease.OpRenew { // its result omits the attributes, but the lease keeps them
			r.Attributes = m.live[r.Key].Attributes
		}
		delete(m.live, r.Key)
		if !r.ExpiredAt(m.now) {
			m.live[r.Key] = r
		}
	}
}

// expire ends the leases whose time is up, ordered by their expiry and then by their key.
func (m *eventModel) expire(index uint64, stamp fsm.Stamp) {
	var expired []lease.Record
	for key, r := range m.live {
		if r.ExpiredAt(m.now) {
			expired = append(expired, r)
			delete(m.live, key)
		}
	}
	slices.SortFunc(expired, func(a, b lease.Record) int {
		return cmp.Or(cmp.Compare(a.LeaseUntil, b.LeaseUntil), cmp.Compare(a.Key, b.Key))
	})
	for _, r := range expired {
		m.events = append(m.events, lease.Event{
			Kind:   lease.Expired,
			Record: r,
			Index:  index,
			At:     m.now,
			Wall:   stamp.Wall,
		})
	}
}

// want returns the events that match a filter and follow the given index.
func (m *eventModel) want(s query.KeyFilter, after uint64) (events []lease.Event) {
	for _, e := range m.events {
		key := e.Record.Key
		hasPrefix := strings.HasPrefix(key, s.Prefix)
		keyMatches := (s.Key == "" && hasPrefix) || s.Key == key
		kindMatches := s.Renewals || e.Kind != lease.Renewed
		if e.Index > after && kindMatches && keyMatches {
			events = append(events, e)
		}
	}
	return events
}

// eventReader reads from an event log; a test decides how far it falls behind.
type eventReader struct {
	query.Watcher
	filter query.KeyFilter
	after  uint64
	budget int // bytes per batch; 0 is unlimited
	events []lease.Event
	index  uint64
}

// watchEvents starts to watch the events that follow the log index after.
func watchEvents(t testing.TB, m *machine, filter query.KeyFilter, after uint64) *eventReader {
	t.Helper()
	w, err := m.EventLog().Watch(filter, after)
	require.NoError(t, err)
	t.Cleanup(w.Close)
	return &eventReader{Watcher: w, filter: filter, after: after}
}

// readTo reads all events up to index.
func (r *eventReader) readTo(index uint64) error {
	deadline := time.After(polltest.Limit())
	for {
		batch, err := r.NextWithin(cmp.Or(r.budget, math.MaxInt))
		// The events of one log entry are never split. If they exceed the budget, the error says how many bytes they
		// need, and that budget must return just this entry.
		if short, ok := errors.AsType[*query.BudgetError](err); ok {
			batch, err = r.NextWithin(short.Bytes)
			isOneEntry := len(batch.Events) > 0 && batch.Events[0].Index == batch.Events[len(batch.Events)-1].Index
			if err == nil && !isOneEntry {
				return fmt.Errorf("NextWithin(%d) = %+v, want exactly one entry", short.Bytes, batch)
			}
		}
		if err != nil {
			return err
		}
		r.events = append(r.events, batch.Events...)
		if !batch.More {
			if batch.Index < r.index {
				return fmt.Errorf("index decreased from %d to %d", r.index, batch.Index)
			}
			r.index = batch.Index
			if r.index >= index {
				return nil
			}
		}
		if len(batch.Events) > 0 || batch.More {
			continue
		}
		select {
		case <-r.Ready():
		case <-time.After(time.Millisecond): // events for others do not wake this watcher
		case <-deadline:
			return fmt.Errorf("timed out at index %d, want %d", r.index, index)
		}
	}
}

func drawFilter(t *rapid.T) query.KeyFilter {
	s := query.KeyFilter{Renewals: rapid.Bool().Draw(t, "renewals")}
	if rapid.Bool().Draw(t, "one key") {
		s.Key = rapid.SampledFrom([]string{"a", "a/", "b", "c"}).Draw(t, "watched key")
	} else {
		s.Prefix = rapid.SampledFrom([]string{"", "a", "a/", "b"}).Draw(t, "prefix")
	}
	return s
}

// A random log is applied to three machines, whose watchers must all get the events of the model:
//
//	one    applies it entry by entry
//	other  starts from a snapshot of one, taken midway
//	late   applies it all at once, before it has any watchers
//
// Watchers start at different indexes. Some read along the way, and others only at the end.
func TestEventsMatchModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		logs, batches := drawLog(rt)
		one := newMachine(t)
		model := &eventModel{now: instant(0), live: map[string]lease.Record{}}
		snapshotAt := rapid.IntRange(1, len(logs)).Draw(rt, "snapshot after")
		// The event log of this machine sees only the final state.
		late := newMachineWith(t, fsm.Config{EventLog: eventlog.Limits{GroupEvents: 1}})
		late.ApplyBatch(logs)
		var other *machine
		machines := []*machine{one}
		readers := map[*machine][]*eventReader{}
		// join adds three watchers with random filters and budgets to m.
		join := func(m *machine, after uint64) {
			for range 3 {
				r := watchEvents(t, m, drawFilter(rt), after)
				r.budget = rapid.SampledFrom([]int{0, 1, 100, 200, 400}).Draw(rt, "budget")
				readers[m] = append(readers[m], r)
			}
		}

		// Apply the log entry by entry, while watchers read at random times.
		join(one, 0)
		for i, log := range logs {
			if i == snapshotAt {
				one.index = 0
				one.term = 0
				other = one.restored()
				machines = append(machines, other)
				await(rt, other, one.AppliedIndex())
				join(other, one.AppliedIndex())
			}
			applyToModel(rt, model, one.Apply(log), log, batches)
			if other != nil {
				other.Apply(log)
			}
			for _, m := range machines {
				for n, r := range readers[m] {
					const readsOnlyAtEnd = 1 // the second of each machine's three readers
					if n != readsOnlyAtEnd && rapid.Bool().Draw(rt, "read") {
						require.NoError(rt, r.readTo(log.Index))
					}
				}
			}
		}

		// Add more watchers, and check that all of them end up with the model's events.
		machines = append(machines, late)
		await(rt, late, late.AppliedIndex())
		join(late, 0)
		for _, m := range machines {
			await(rt, m, m.AppliedIndex())
			require.Len(rt, model.live, m.EventLog().Held())
			after := rapid.Uint64Range(readers[m][0].after, m.AppliedIndex()).Draw(rt, "after")
			join(m, after)
			for _, r := range readers[m] {
				require.NoError(rt, r.readTo(m.AppliedIndex()))
				if want := model.want(r.filter, r.after); !reflect.DeepEqual(r.events, want) {
					rt.Fatalf("%+v after %d:\n got %+v\nwant %+v", r.filter, r.after, r.events, want)
				}
			}
		}
		for _, m := range machines {
			require.NoError(rt, m.Close())
		}
	})
}

// applyToModel passes an entry and the FSM's response to the model. Entries that are not in batches have no events.
func applyToModel(t *rapid.T, model *eventModel, response any, log *raft.Log, batches map[uint64][]protocol.Mutation) {
	mutations, ok := batches[log.Index]
	if !ok {
		return
	}
	stamp, _, err := fsm.DecodeBatch(log.Data)
	require.NoError(t, err)
	model.apply(log.Index, stamp, mutations, response.([]protocol.Outcome))
}

// await waits until the event log has reached index.
func await(t require.TestingT, m *machine, index uint64) {
	ctx, cancel := context.WithTimeout(context.Background(), polltest.Limit())
	defer cancel()
	require.NoError(t, m.EventLog().Await(ctx, index))
}

// One entry expires 200,000 leases, and the next entries reacquire some of the keys. The expiries
// must be reported in order, with the records that expired.
func TestEventLogMassExpiry(t *testing.T) {
	const perEntry = 2000
	leases := testsize.Pick(200_000, 6000)
	m := openMachine(t, fsm.Settings{})
	key := func(i int) string { return fmt.Sprintf("tenants/%06d", i) }
	for i := range leases / perEntry {
		m.do(mutationsFor(perEntry, func(j int) protocol.Mutation {
			return acquire(key(i*perEntry+j), "x", "", time.Minute)
		})...)
	}
	await(t, m, m.index)
	all := watchEvents(t, m, query.KeyFilter{}, m.index)
	one := watchEvents(t, m, query.KeyFilter{Key: key(leases - 1)}, m.index)
	before := m.index
	m.since = time.Hour
	m.do()
	for i := range 100 {
		// Start with the last keys, which the event log reaches long after they are reacquired.
		m.do(acquire(key(leases-1-i), "y", "", time.Minute))
	}
	if behind := m.index - m.EventLog().Head().Index; behind == 0 {
		t.Log("the event log kept up: no key was reacquired before its expiry was reported")
	}
	for _, r := range []*eventReader{all, one} {
		require.NoError(t, r.readTo(m.index))
	}
	require.Equal(t, leases+100, len(all.events), "one event per expiry and acquire")
	require.Len(t, one.events, 2, "events of the last key")
	require.Equal(t, lease.Expired, one.events[0].Kind)
	require.Equal(t, lease.Acquired, one.events[1].Kind)
	for i, e := range all.events[:leases] {
		if e.Kind != lease.Expired || e.Record.Key != key(i) || e.Record.Owner != "x" || e.Record.Epoch != 1 || e.Index != before+1 {
			t.Fatalf("event %d = %+v, want the expiry of epoch 1 in key order", i, e)
		}
	}
}

// The event log retains 100 renewals and, separately, 100 other events. A watcher must fail with ErrTooSlow exactly if
// an event that it wants is dropped before it has read it. Three watchers fall behind:
//
//	renewed  wants all events
//	slow     wants all events except renewals
//	idle     watches a key that has no events
func TestWatcherFailsWhenTooSlow(t *testing.T) {
	f, err := fsm.Open(fsm.Config{Dir: t.TempDir(), EventLog: eventlog.Limits{Events: 100}})
	require.NoError(t, err)
	m := &machine{t: t, term: 1, FSM: f}
	defer m.Close()
	m.log(fsm.EncodeOpening(fsm.Opening{Wall: startTime}))
	slow := watchEvents(t, m, query.KeyFilter{}, 1)
	idle := watchEvents(t, m, query.KeyFilter{Key: "quiet"}, 1)
	renewed := watchEvents(t, m, query.KeyFilter{Renewals: true}, 1)
	require.NoError(t, errors.Join(idle.readTo(1), slow.readTo(1), renewed.readTo(1)))

	// 300 renewals overrun only renewed.
	m.mustApply(acquire("k", "o", "", time.Minute))
	for range 300 {
		m.since += time.Millisecond
		m.mustApply(renew("k", "o", 1, time.Minute))
	}
	await(t, m, m.index)
	if err := slow.readTo(m.index); err != nil || len(slow.events) != 1 {
		t.Errorf("watcher without renewals read %v, %v; want the grant", slow.events, err)
	}
	if err := renewed.readTo(m.index); !errors.Is(err, query.ErrTooSlow) {
		t.Errorf("lagging watcher with renewals: got %v, want ErrTooSlow", err)
	}

	// 300 other events overrun slow too, but not idle.
	for range 150 {
		m.mustApply(release("k", "o", m.get("k").Record.Epoch))
		m.mustApply(acquire("k", "o", "", time.Minute))
	}
	await(t, m, m.index)
	if checkErr := slow.Check(); !errors.Is(checkErr, query.ErrTooSlow) || idle.Check() != nil {
		t.Errorf("Check() = %v (lagging) and %v (idle), want ErrTooSlow and nil", checkErr, idle.Check())
	}
	if err := slow.readTo(m.index); !errors.Is(err, query.ErrTooSlow) {
		t.Errorf("lagging watcher: got %v, want ErrTooSlow", err)
	}
	if err := idle.readTo(m.index); err != nil || len(idle.events) > 0 {
		t.Errorf("idle watcher read %v, %v; want no events", idle.events, err)
	}

	// A new watch cannot start among the dropped events. From the oldest index, it gets all that are retained.
	_, err = f.EventLog().Watch(query.KeyFilter{}, 1)
	gone, ok := errors.AsType[*query.GoneError](err)
	if !ok || gone.Oldest != m.index-100 {
		t.Fatalf("Watch(compacted index) = %v, want a GoneError with oldest index %d", err, m.index-100)
	}
	resumed := watchEvents(t, m, query.KeyFilter{}, gone.Oldest)
	if err := resumed.readTo(m.index); err != nil || len(resumed.events) != 100 {
		t.Errorf("watch from the oldest index read %d events, %v; want 100", len(resumed.events), err)
	}
}

// The event log starts over from the current state in two cases: when the FSM restores a snapshot, and when its queue
// of unprocessed entries overflows. A watcher must then fail if it has missed events. Leases that were granted before
// must still be reported when they expire.
func TestWatcherFailsAfterRestoreOrOverflow(t *testing.T) {
	for name, lose := range map[string]func(m *machine) error{
		"restore": func(m *machine) error { return m.restore(m.snapshot()) },
		"overflow": func(m *machine) error {
			m.do(mutationsFor(200, func(i int) protocol.Mutation {
				return acquire(fmt.Sprint("filler/", i), "o", "", time.Hour)
			})...)
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			f, err := fsm.Open(fsm.Config{Dir: t.TempDir(), EventLog: eventlog.Limits{QueueBytes: 20_000}})
			require.NoError(t, err)
			m := &machine{t: t, term: 1, FSM: f}
			defer m.Close()
			m.log(fsm.EncodeOpening(fsm.Opening{Wall: startTime}))
			m.mustApply(acquire("k", "o", "", time.Minute))
			m.mustApply(acquire("l", "o", "", time.Second))
			behind := watchEvents(t, m, query.KeyFilter{}, 1)
			ahead := watchEvents(t, m, query.KeyFilter{}, 1)
			await(t, m, m.index)
			require.NoError(t, ahead.readTo(m.index))
			require.NoError(t, lose(m))
			polltest.Eventually(t, polltest.Limit(), "the event log begins at the last entry", func() bool {
				return oldest(f.EventLog()) == m.index
			})
			if err := behind.readTo(m.index); !errors.Is(err, query.ErrRestored) {
				t.Errorf("lagging watcher: got %v, want ErrRestored", err)
			}
			err = ahead.readTo(m.index)
			if name == "overflow" {
				require.ErrorIs(t, err, query.ErrRestored, "the caught-up watcher has missed the fillers")
			} else {
				require.NoError(t, err, "the caught-up watcher has missed nothing")
			}

			after := watchEvents(t, m, query.KeyFilter{Prefix: "k"}, m.index)
			m.since = time.Minute
			m.do()
			require.NoError(t, after.readTo(m.index))
			require.Len(t, after.events, 1)
			require.Equal(t, lease.Expired, after.events[0].Kind)
			require.Equal(t, "o", after.events[0].Record.Owner)
		})
	}
}

// oldest returns the lowest index at which a watch can begin.
func oldest(f *eventlog.Log) uint64 {
	w, err := f.Watch(query.KeyFilter{}, 0)
	if gone, isGone := errors.AsType[*query.GoneError](err); isGone {
		return gone.Oldest
	}
	if err == nil {
		w.Close()
	}
	return 0
}

package fsm_test

import (
	"bytes"
	"fmt"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/lease"
)

// fillLarge grants keys with attributes of 4 kB, some 20 MiB in all, and returns them.
func fillLarge(m *machine) []string {
	m.t.Helper()
	var keys []string
	for i := range 50 {
		var mutations []lease.Mutation
		for j := range 100 {
			a := acquire(fmt.Sprintf("k%04d", 100*i+j), "x", "", time.Second)
			a.Attributes = map[string]string{"padding": strings.Repeat("p", 4000)}
			mutations, keys = append(mutations, a), append(keys, a.Key)
		}
		for _, o := range m.do(mutations...) {
			if o.Err != nil {
				m.t.Fatal(o.Err)
			}
		}
	}
	return keys
}

func retireAll(m *machine, keys []string) {
	m.t.Helper()
	mutations := make([]lease.Mutation, len(keys))
	for i, key := range keys {
		mutations[i] = retire(key, lease.RetireFree, "")
	}
	for _, o := range m.do(mutations...) {
		if o.Err != nil || !o.Result.Changed {
			m.t.Fatal(o)
		}
	}
}

// What retired keys have cost on the disk is given back, and nothing else changes.
func TestRetiredKeysGiveTheirSpaceBack(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	keys := fillLarge(m)
	m.since = time.Minute
	m.must(acquire("stays", "x", "r", time.Hour))
	if err := m.Compact(t.Context()); err != nil {
		t.Fatal(err)
	}
	before := m.Bytes()
	retireAll(m, keys)
	want := m.snapshot()
	if after := m.Bytes(); after < before {
		t.Fatalf("the file shrinks from %d to %d by itself", before, after)
	}
	if err := m.Compact(t.Context()); err != nil {
		t.Fatal(err)
	}
	if after := m.Bytes(); after > before/10 {
		t.Errorf("%d of %d bytes are left", after, before)
	}
	if !bytes.Equal(m.snapshot(), want) {
		t.Error("the state has changed")
	}
	m.must(renew("stays", "x", 1, 2*time.Hour))
	if _, err := m.Verify(); err != nil {
		t.Error(err)
	}
}

// compactable returns a machine whose compaction is due, with the held key "k". It calls meanwhile
// after the state has been copied, once.
func compactable(t *testing.T, change func(*fsm.Limits), meanwhile func(*machine)) *machine {
	limits := fsm.DefaultLimits()
	limits.CompactBytes, limits.CompactRatio = 1, math.MaxInt64
	if change != nil {
		change(&limits)
	}
	var m *machine
	m = newMachineWith(t, fsm.Config{Limits: limits, Yield: sync.OnceFunc(func() { meanwhile(m) })})
	m.log(fsm.EncodeOpening(fsm.Opening{Wall: began, Settings: fsm.Settings{HistoryOperations: 100}}))
	m.must(acquire("k", "x", "", time.Hour))
	grantMany(m, "old")
	m.since = time.Minute
	retireAll(m, []string{longKey("old", 0)})
	return m
}

func longKey(prefix string, i int) string { return fmt.Sprintf("%s-%0200d", prefix, i) }

// grantMany replaces the whole history index, of several pages, without filling the write buffer.
func grantMany(m *machine, prefix string) {
	for i := range 100 {
		m.must(acquire(longKey(prefix, i), "x", "", time.Second))
	}
}

func TestChangesDuringACompaction(t *testing.T) {
	for name, change := range map[string]func(*fsm.Limits){
		"under the lock":   nil,
		"outside the lock": func(l *fsm.Limits) { l.SwapBytes, l.BufferRecords = 1, 7 },
		"too many":         func(l *fsm.Limits) { l.BacklogBytes = 1000 },
	} {
		t.Run(name, func(t *testing.T) {
			changes := func(m *machine) {
				retireAll(m, []string{longKey("old", 1)})
				m.must(renew("k", "x", 1, 2*time.Hour))
				grantMany(m, "new")
			}
			m, want := compactable(t, change, changes), compactable(t, nil, nil)
			changes(want)
			if err := m.Compact(t.Context()); (err != nil) != (name == "too many") {
				t.Fatalf("got %v", err)
			}
			if !bytes.Equal(m.snapshot(), want.snapshot()) {
				t.Error("the state differs from one that was not compacted")
			}
			if err := m.Compact(t.Context()); err != nil {
				t.Errorf("the next compaction: %v", err)
			}
		})
	}
}

// A snapshot from the leader can replace the state meanwhile.
func TestARestoreDuringACompaction(t *testing.T) {
	want := eventful(t).snapshot()
	m := compactable(t, nil, func(m *machine) {
		if err := m.restore(want); err != nil {
			t.Error(err)
		}
	})
	if err := m.Compact(t.Context()); err != nil || !bytes.Equal(m.snapshot(), want) {
		t.Errorf("the old state is back, or: %v", err)
	}
}

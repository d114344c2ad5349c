package fsm_test

import (
	"bytes"
	"fmt"
	"math"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/lease"
)

// fillLarge acquires keys with 4 kB of attributes each, about 20 MiB in total, and returns them.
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

func TestCompactReclaimsSpaceOfRetiredKeys(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	keys := fillLarge(m)
	m.since = time.Minute
	m.mustApply(acquire("stays", "x", "r", time.Hour))
	require.NoError(t, m.Compact(t.Context()))
	before := m.Bytes()
	retireAll(m, keys)
	want := m.snapshot()
	if after := m.Bytes(); after < before {
		t.Fatalf("file shrank from %d to %d bytes before Compact", before, after)
	}
	require.NoError(t, m.Compact(t.Context()))
	if after := m.Bytes(); after > before/10 {
		t.Errorf("Compact left %d of %d bytes, want at most a tenth", after, before)
	}
	if !bytes.Equal(m.snapshot(), want) {
		t.Error("Compact changed the state")
	}
	m.mustApply(renew("stays", "x", 1, 2*time.Hour))
	_, err := m.Verify()
	assert.NoError(t, err)
}

// compactable returns a machine that is due for compaction, with key "k" held. Compact calls
// afterCopy once, after it has copied the state.
func compactable(t *testing.T, change func(*fsm.Limits), afterCopy func(*machine)) *machine {
	limits := fsm.DefaultLimits()
	limits.CompactBytes, limits.CompactRatio = 1, math.MaxInt64
	if change != nil {
		change(&limits)
	}
	var m *machine
	m = newMachineWith(t, fsm.Config{Limits: limits, Yield: sync.OnceFunc(func() { afterCopy(m) })})
	m.log(fsm.EncodeOpening(fsm.Opening{Wall: startTime, Settings: fsm.Settings{HistoryOperations: 100}}))
	m.mustApply(acquire("k", "x", "", time.Hour))
	grantMany(m, "old")
	m.since = time.Minute
	retireAll(m, []string{longKey("old", 0)})
	return m
}

func longKey(prefix string, i int) string { return fmt.Sprintf("%s-%0200d", prefix, i) }

// grantMany replaces the whole history index, of several pages, without filling the write buffer.
func grantMany(m *machine, prefix string) {
	for i := range 100 {
		m.mustApply(acquire(longKey(prefix, i), "x", "", time.Second))
	}
}

func TestCompactKeepsConcurrentWrites(t *testing.T) {
	for name, change := range map[string]func(*fsm.Limits){
		"under the lock":   nil,
		"outside the lock": func(l *fsm.Limits) { l.SwapBytes, l.BufferRecords = 1, 7 },
		"backlog overflow": func(l *fsm.Limits) { l.BacklogBytes = 1000 },
	} {
		t.Run(name, func(t *testing.T) {
			changes := func(m *machine) {
				retireAll(m, []string{longKey("old", 1)})
				m.mustApply(renew("k", "x", 1, 2*time.Hour))
				grantMany(m, "new")
			}
			m, want := compactable(t, change, changes), compactable(t, nil, nil)
			changes(want)
			if err := m.Compact(t.Context()); (err != nil) != (name == "backlog overflow") {
				t.Fatalf("Compact() = %v, want an error only if the backlog overflows", err)
			}
			if !bytes.Equal(m.snapshot(), want.snapshot()) {
				t.Error("the state differs from one that was not compacted")
			}
			if err := m.Compact(t.Context()); err != nil {
				t.Errorf("second Compact() = %v, want nil", err)
			}
		})
	}
}

// A snapshot from the leader can replace the state during a compaction.
func TestCompactKeepsConcurrentRestore(t *testing.T) {
	want := populated(t).snapshot()
	m := compactable(t, nil, func(m *machine) {
		assert.NoError(t, m.restore(want))
	})
	if err := m.Compact(t.Context()); err != nil || !bytes.Equal(m.snapshot(), want) {
		t.Errorf("Compact() = %v, want nil and the restored state", err)
	}
}

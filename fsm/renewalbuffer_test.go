package fsm_test

import (
	"bytes"
	"math/rand/v2"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// One machine buffers all renewals and the other few or none. They must behave identically.
func TestRenewalBufferIsInvisible(t *testing.T) {
	keys := []string{"a", "b", "c", "d", "e"}
	for seed := range uint64(testsize.Pick(30, 4)) {
		random, limits := rand.New(rand.NewPCG(seed, 0)), fsm.DefaultLimits()
		limits.RenewalBytes, limits.BufferRecords = 1+int(seed%2)*700, 1+random.IntN(8)
		limits.CompactBytes, limits.CompactRatio = 1, 1<<30
		one, other := newMachine(t), newMachineWith(t, fsm.Config{Limits: limits})
		requireSame := func(label string, do func(*machine) any) {
			t.Helper()
			if want, got := do(one), do(other); !reflect.DeepEqual(got, want) {
				t.Fatalf("seed %d, index %d, %s:\n got %+v\nwant %+v", seed, one.index, label, got, want)
			}
		}
		apply := func(entry []byte) { requireSame("response", func(m *machine) any { return m.log(entry) }) }
		apply(fsm.EncodeOpening(fsm.Opening{Wall: startTime, Settings: fsm.Settings{HistoryGrants: 2}}))
		for step := range 200 {
			one.since += time.Duration(random.IntN(300)) * time.Millisecond
			apply(batch(one.stamp(), mutationsFor(random.IntN(8), func(int) lease.Mutation {
				return mostlyRenewals(random, one.get(keys[random.IntN(len(keys))]).Record)
			})...))
			requireSame("digest", func(m *machine) any { return m.lastDigest() })
			requireSame("record", func(m *machine) any { return m.get(keys[step%len(keys)]) })
			if step%20 != 19 {
				continue
			}
			apply(fsm.EncodeChanges(map[string]uint64{"history-renewals": 1 + random.Uint64N(9)}))
			require.NoError(t, other.Compact(t.Context()))
			requireSame("views", func(m *machine) any {
				held, _ := m.List(query.List{Selection: lease.HeldOnly})
				idle, _ := m.Idle(query.Idle{Now: instant(one.since), MaxExamined: 9})
				_, err := m.Verify()
				require.NoError(t, err)
				return []any{held, idle, m.history("", 100), m.snapshot()}
			})
		}
	}
}

func mostlyRenewals(random *rand.Rand, r lease.Record) lease.Mutation {
	switch random.IntN(24) {
	case 0:
		return release(r.Key, "x", r.Epoch)
	case 1:
		return forget(r.Key, "x", r.Epoch)
	case 2:
		return evict(r.Key, r.Epoch, lease.EvictAtEnd, "ops")
	case 3:
		return retire(r.Key, lease.RetireWithFloor, "ops")
	case 4, 5: // succeeds after an acquire in the same entry
		return renew(r.Key, "x", r.Epoch+1, time.Second)
	case 6, 7, 8, 9, 10:
		m := acquire(r.Key, "x", "", time.Second)
		m.Attributes = map[string]string{"address": r.Key}
		return m
	}
	return renew(r.Key, "x", r.Epoch, time.Second)
}

const fleetLeases = 150

func (m *machine) acquireFleet(attributeBytes int) {
	m.do(mutationsFor(fleetLeases, func(i int) lease.Mutation {
		a := acquire(benchKey(i), "x", "", time.Minute)
		a.Attributes = map[string]string{"a": strings.Repeat("v", attributeBytes)}
		return a
	})...)
}

func (m *machine) renewFleet(rounds int) {
	for range rounds {
		m.since += time.Second
		m.do(mutationsFor(fleetLeases, func(i int) lease.Mutation { return renew(benchKey(i), "x", 1, time.Minute) })...)
	}
}

// Allocated bytes stand in for the cost: decoding or encoding a record allocates its size.
func TestRenewalCostIsIndependentOfAttributesAndHistory(t *testing.T) {
	cost := func(attributeBytes, history int) uint64 {
		m := openMachine(t, fsm.Settings{HistoryRenewals: uint64(history)})
		allocated := func() uint64 {
			require.NoError(t, m.EventLog().Await(t.Context(), m.index))
			var stats runtime.MemStats
			runtime.ReadMemStats(&stats)
			return stats.TotalAlloc
		}
		m.acquireFleet(attributeBytes)
		m.renewFleet(history)
		m.snapshot()
		before := allocated()
		m.renewFleet(50)
		if n := m.Uncommitted(); n > 0 {
			t.Errorf("renewals rewrote %d records, want 0", n)
		}
		return allocated() - before
	}
	if small, large := cost(1, 8), cost(3400, 100); large > small*13/10 {
		t.Errorf("renewals allocate %d bytes with large records, and %d with small ones; want at most 30%% more", large, small)
	}
}

// applyingSink calls apply whenever a part of the snapshot is written.
type applyingSink struct {
	sink
	apply func()
}

func (s *applyingSink) Write(p []byte) (int, error) {
	s.apply()
	return s.sink.Write(p)
}

func TestSnapshotNeitherFlushesNorBlocksRenewals(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	m.acquireFleet(3400)
	m.renewFleet(10)
	want := m.snapshot()
	if n, _ := m.BufferedRenewals(); n != fleetLeases {
		t.Errorf("%d leases are buffered after a snapshot, want %d", n, fleetLeases)
	}
	s, err := m.Snapshot()
	require.NoError(t, err)
	to := &applyingSink{apply: func() {
		m.renewFleet(1)
		// This removes keys from the buffer, and moves others to their slots.
		m.do(mutationsFor(fleetLeases/2, func(i int) lease.Mutation { return forget(benchKey(2*i), "x", 1) })...)
	}}
	if err := s.Persist(to); err != nil || !bytes.Equal(to.Bytes(), want) {
		t.Errorf("later renewals have changed the snapshot; error: %v", err)
	}
}

func TestRenewalBufferEvictsExcessAndExpiredLeases(t *testing.T) {
	limits := fsm.DefaultLimits()
	limits.RenewalBytes = 10_000
	m := newMachineWith(t, fsm.Config{Limits: limits})
	m.log(fsm.EncodeOpening(fsm.Opening{Wall: startTime}))
	m.acquireFleet(1)
	for range 5 {
		m.renewFleet(1)
		m.do()
		if n, size := m.BufferedRenewals(); n == 0 || size > limits.RenewalBytes {
			t.Fatalf("BufferedRenewals() = %d leases, %d bytes; want a non-empty buffer within the limit", n, size)
		}
	}
	end := instant(m.since + time.Minute)
	m.since += time.Hour
	for range fleetLeases / 8 {
		m.do()
	}
	if n, size := m.BufferedRenewals(); n != 0 || size != 0 {
		t.Errorf("BufferedRenewals() after expiry = %d leases, %d bytes; want 0", n, size)
	}
	for i := range fleetLeases {
		if r := m.get(benchKey(i)).Record; r.LeaseUntil != end {
			t.Fatalf("record = %+v, want the renewed expiry %d", r, end)
		}
	}
}

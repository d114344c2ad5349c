package fsm_test

import (
	"bytes"
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// All nodes must reach the same state from the same log. They check that by comparing digests, which are hashes of the
// state at a log index. These tests use the helpers of harness_test.go:
//
//	m.do(mutations...)    applies one log entry at the time m.since; m.mustApply also requires success
//	m.restored()          returns a new machine, restored from a snapshot of m
//	m.history(key, n)     reads the history of key, or of all keys for "", in pages of n entries
//	acquire(key, owner, requestID, ttl) and renew(key, owner, epoch, ttl) return mutations

// One machine applies a random log entry by entry. The other applies it in random batches, and is restored from its own
// snapshot once on the way. Their responses and states must be the same.
func TestStateIsIndependentOfBatchingAndSnapshots(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		s := drawScale(rt)
		logs, _ := s.drawLog(rt)
		one := newMachine(t)
		other := newMachine(t)
		var want, got []any
		for _, log := range logs {
			want = append(want, one.Apply(log))
		}
		snapshotAt := rapid.IntRange(0, len(logs)).Draw(rt, "snapshot after")
		wasRestored := false
		for len(got) < len(logs) {
			n := rapid.IntRange(1, len(logs)-len(got)).Draw(rt, "batch")
			got = append(got, other.ApplyBatch(logs[len(got):len(got)+n])...)
			if !wasRestored && len(got) >= snapshotAt {
				wasRestored = true
				before := other
				other = before.restored()
				if !reflect.DeepEqual(other.lastDigest(), before.lastDigest()) {
					rt.Fatal("the digest did not survive the snapshot")
				}
			}
		}
		if !reflect.DeepEqual(got, want) {
			rt.Fatalf("ApplyBatch() responses = %v, want %v", got, want)
		}
		s.compareMachines(rt, one, other)
	})
}

// compareMachines fails unless both machines have the same snapshot, histories and digests.
func (s scale) compareMachines(t *rapid.T, one, other *machine) {
	if !bytes.Equal(one.snapshot(), other.snapshot()) {
		t.Fatal("the snapshots differ")
	}
	for _, key := range []string{"", "a", "a/", "b", "c"} {
		key = s.name(key, lease.MaxKeyBytes)
		if got, want := other.history(key, 2), one.history(key, 1000); !reflect.DeepEqual(got, want) {
			t.Fatalf("history of %q: got %v, want %v", key, got, want)
		}
	}
	sums := map[uint64]string{}
	for _, d := range append(one.Digests(), other.Digests()...) {
		sum := fmt.Sprintf("%x", d.Sum)
		if sums[d.Index] != "" && sums[d.Index] != sum {
			t.Fatalf("the digests at %d differ", d.Index)
		}
		sums[d.Index] = sum
	}
	if one.lastDigest() != other.lastDigest() {
		t.Fatal("the last digests differ")
	}
}

// A machine retains the digests of its last 16 entries, and of every 64th. It must have all of those even if it applies
// the log in batches of 130 entries, so that most of them fall inside a batch.
func TestDigestsDoNotDependOnBatching(t *testing.T) {
	one := openMachine(t, fsm.Settings{})
	other := openMachine(t, fsm.Settings{})
	var logs []*raft.Log
	for one.index < 300 {
		one.since += time.Millisecond
		data := batch(one.stamp(), acquire("k", "x", "", lease.MinTTL), renew("k", "x", one.index/100, time.Second))
		logs = append(logs, one.entry(data))
	}
	want := map[uint64]query.Digest{}
	for _, log := range logs {
		one.Apply(log)
		want[log.Index] = one.lastDigest()
	}
	for len(logs) > 0 {
		n := min(130, len(logs))
		other.ApplyBatch(logs[:n])
		logs = logs[n:]
	}
	got := other.Digests()
	if len(got) < 16 || !slices.Equal(got, one.Digests()) {
		t.Errorf("got %d digests, want the same %d as without batching", len(got), len(one.Digests()))
	}
	for _, d := range got {
		if d != want[d.Index] {
			t.Errorf("digest at index %d = %x, want %x", d.Index, d.Sum, want[d.Index].Sum)
		}
	}
}

// Each case builds a state that differs from the others in one respect, and so must have a different hash. The index is
// part of that hash, so empty entries bring all machines to index 5. Only the case "another index" goes one further.
func TestDigestsDistinguishStates(t *testing.T) {
	seen := map[query.Digest]string{}
	for name, act := range map[string]func(m *machine){
		"nothing":    func(*machine) {},
		"later":      func(m *machine) { m.since = time.Second; m.do() },
		"a key":      func(m *machine) { m.mustApply(acquire("k", "x", "", time.Second)) },
		"owner":      func(m *machine) { m.mustApply(acquire("k", "y", "", time.Second)) },
		"request id": func(m *machine) { m.mustApply(acquire("k", "x", "r", time.Second)) },
		"end":        func(m *machine) { m.mustApply(acquire("k", "x", "", time.Minute)) },
		"attributes": func(m *machine) {
			withAttributes := acquire("k", "x", "", time.Second)
			withAttributes.Attributes = map[string]string{"a": ""}
			m.mustApply(withAttributes)
		},
		"another index": func(m *machine) { m.index++ },
	} {
		m := openMachine(t, fsm.Settings{})
		act(m)
		for m.index < 5 {
			m.do()
		}
		if name == "another index" {
			m.do()
		}
		digest := m.lastDigest()
		digest.Index = 0 // compare only the hash
		if other, ok := seen[digest]; ok {
			t.Errorf("%q and %q have the same digest", name, other)
		}
		seen[digest] = name
	}

	// The settings are part of the state too.
	m := openMachine(t, fsm.Settings{MaxKeys: 1})
	for m.index < 5 {
		m.do()
	}
	digest := m.lastDigest()
	digest.Index = 0
	if other, ok := seen[digest]; ok {
		t.Errorf("different settings and %q have the same digest", other)
	}
}

// The history of all keys retains three renewals and, separately, three other operations. Entry 2 is the first
// acquire, 3 to 22 are renewals, and 23 has two more acquires.
func TestGlobalHistoryIsBounded(t *testing.T) {
	m := openMachine(t, fsm.Settings{HistoryGrants: 5, HistoryRenewals: 50, HistoryOperations: 3})
	m.mustApply(acquire("k", "x", "", time.Second))
	for range 20 {
		m.since += time.Millisecond
		m.mustApply(renew("k", "x", 1, time.Second))
	}
	m.do(acquire("a", "x", "", time.Second), acquire("b", "x", "", time.Second))
	var got []string
	for _, e := range m.history("", 2) {
		got = append(got, fmt.Sprintf("%d %v %s", e.Index, e.Op, e.Key))
	}
	want := []string{"2 acquire k", "20 renew k", "21 renew k", "22 renew k", "23 acquire a", "23 acquire b"}
	if !slices.Equal(got, want) {
		t.Errorf("global history = %q, want %q", got, want)
	}

	// Trimming removes whole log entries, and retains the latest even if its four acquires exceed the limit.
	m.do(
		acquire("c", "x", "", time.Second),
		acquire("d", "x", "", time.Second),
		acquire("e", "x", "", time.Second),
		acquire("f", "x", "", time.Second),
	)
	var keys string
	for _, e := range m.history("", 1000)[3:] { // after the three renewals
		keys += e.Key
	}
	if keys != "cdef" {
		t.Errorf("keys in the history = %q, want cdef", keys)
	}
}

// A key can reach the highest epoch, and that lease works as usual. After it, the key can never be granted again, even
// after a restore from a snapshot. Plant inserts a record that is one grant short of that epoch.
func TestAcquireFailsAtMaxEpoch(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	require.NoError(t, m.Plant(lease.Record{Key: "k", Owner: "x", Epoch: lease.MaxEpoch - 1}, 1))
	m = m.restored()
	if a := m.mustApply(acquire("k", "x", "r1", time.Second)); a.Record.Epoch != lease.MaxEpoch {
		t.Fatalf("epoch = %d, want MaxEpoch", a.Record.Epoch)
	}
	m.mustApply(renew("k", "x", lease.MaxEpoch, 2*time.Second))
	if verdict, _ := verdictOf(m.do(acquire("k", "y", "r2", time.Second))[0]); verdict != "held" {
		t.Errorf("acquire of a held key = %s, want held", verdict)
	}
	m.mustApply(release("k", "x", lease.MaxEpoch))
	for range 2 {
		got := m.do(acquire("k", "y", "r2", time.Second))[0].Err
		want := &lease.ExhaustedError{Resource: "epochs", Limit: lease.MaxEpoch, Key: "k"}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("acquire after MaxEpoch = %v, want %v", got, want)
		}
		m = m.restored()
	}
	if r := m.get("k").Record; r.Epoch != lease.MaxEpoch || r.Owner != "x" {
		t.Errorf("record = %v, want owner x at MaxEpoch", r)
	}
}

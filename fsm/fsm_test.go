package fsm_test

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// A machine (harness_test.go) is an FSM for which the test plays raft. newMachine is empty, and openMachine has applied
// an opening, the first entry of a leader's term. m.entry gives data the next log index, and m.log also applies it.
// m.do applies mutations as one entry. m.stamp() has the leader's term and its clock, which the test sets with m.since.
// instant(d) is the cluster clock at d after the start.

func TestOpenStartsEmptyAndCloseLeavesNothing(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "fsm")
	require.NoError(t, os.MkdirAll(dir, 0o700))
	for _, name := range []string{"state-1.db", "state-7.db"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte("from a previous run"), 0o600))
	}
	f, err := fsm.Open(fsm.Config{Dir: dir})
	require.NoError(t, err)
	if f.AppliedIndex() != 0 || f.Keys() != 0 || len(f.Digests()) != 0 {
		t.Error("state is not empty after Open")
	}
	for range 2 {
		require.NoError(t, f.Close())
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 0 {
		t.Errorf("files after Close = %v, %v; want none", left, err)
	}
	if _, err := f.Get("k"); !errors.Is(err, fsm.ErrClosed) {
		t.Errorf("Get() = %v, want ErrClosed", err)
	}
	if _, err := f.Snapshot(); !errors.Is(err, fsm.ErrClosed) {
		t.Errorf("Snapshot() = %v, want ErrClosed", err)
	}
	response := f.Apply(&raft.Log{Index: 1, Term: 1, Type: raft.LogConfiguration})
	if err, ok := response.(error); !ok || !errors.Is(err, fsm.ErrClosed) {
		t.Errorf("Apply() = %v, want ErrClosed", response)
	}
}

func TestApplyBatchResponses(t *testing.T) {
	m := newMachine(t)
	m.term = 3
	configuration := &raft.Log{Index: 1, Term: 3, Type: raft.LogConfiguration, Data: []byte("raft's own")}
	m.index = 1
	stale := m.stamp()
	stale.Term = 2
	got := m.ApplyBatch([]*raft.Log{
		configuration,
		m.entry(fsm.EncodeOpening(fsm.Opening{Wall: startTime})),
		m.entry(batch(m.stamp())),
		m.entry(batch(stale, acquire("k", "x", "", time.Second))),
		m.entry(batch(m.stamp(), acquire("k", "x", "", time.Second))),
	})
	record := lease.Record{Key: "k", Owner: "x", Epoch: 1, LeaseUntil: instant(time.Second)}
	want := []any{
		nil,
		fsm.Opened{Term: 3, Now: instant(0)},
		[]protocol.Outcome{},
		&fsm.TermError{Entry: 2, Log: 3},
		[]protocol.Outcome{{Result: lease.Result{Record: record, Now: instant(0), Remaining: time.Second, Changed: true}}},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("ApplyBatch() = %v, want %v", got, want)
	}
	if m.AppliedIndex() != 5 {
		t.Errorf("AppliedIndex() = %d, want 5", m.AppliedIndex())
	}
}

// A batch is logged in term 2, but was stamped in an earlier or a later term. Neither its clock reading, an
// hour ahead, nor its acquires may take effect.
func TestApplyRejectsBatchFromAnotherTerm(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	m.mustApply(acquire("k", "x", "", time.Second))
	m.since = time.Hour
	stamp := m.stamp()
	m.term = 2
	for _, stamp.Term = range []uint64{1, 3} {
		response := m.log(batch(stamp, acquire("k", "y", "", time.Second), acquire("j", "y", "", time.Second)))
		if want := (&fsm.TermError{Entry: stamp.Term, Log: 2}); !reflect.DeepEqual(response, want) {
			t.Errorf("Apply(batch of another term) = %v, want %v", response, want)
		}
	}
	now, end := m.Clock()
	require.Equal(t, instant(0), now)
	require.Equal(t, instant(time.Second), end)
	require.Equal(t, uint64(1), m.Keys())
	require.Equal(t, uint64(1), m.get("k").Record.Epoch)
	require.Equal(t, m.index, m.AppliedIndex())
}

func TestOpeningSetsClockAndSettingsOnce(t *testing.T) {
	m := openMachine(t, fsm.Settings{MaxKeys: 1})
	m.since = time.Second
	m.do()
	m.term = 2
	opened := m.log(fsm.EncodeOpening(fsm.Opening{Wall: startTime.Add(time.Hour), Settings: fsm.Settings{MaxKeys: 2}}))
	if want := (fsm.Opened{Term: 2, Now: instant(time.Second)}); opened != want {
		t.Errorf("Apply(second opening) = %v, want %v", opened, want)
	}
	m.mustApply(acquire("k", "x", "", time.Second))
	var exhausted *lease.ExhaustedError
	if err := m.do(acquire("j", "x", "", time.Second))[0].Err; !errors.As(err, &exhausted) || *exhausted != (lease.ExhaustedError{Resource: "keys", Limit: 1, Key: "j"}) {
		t.Errorf("acquire of a second key = %v, want an ExhaustedError with limit 1", err)
	}
}

// Clock's second result is the highest expiry that any lease has ever had, so the release does not lower it.
func TestClockReportsLatestExpiry(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	m.mustApply(acquire("k", "x", "", time.Minute))
	m.mustApply(renew("k", "x", 1, time.Hour))
	m.mustApply(release("k", "x", 1))
	if now, end := m.Clock(); now != instant(0) || end != instant(time.Hour) {
		t.Errorf("Clock() = %d, %d; want the start time and one hour later", now, end)
	}
}

// fatalEntries returns entries that must stop the node.
func fatalEntries(m *machine) map[string]func() *raft.Log {
	return map[string]func() *raft.Log{
		"newer": func() *raft.Log { return m.entry([]byte{fsm.EntryVersion + 1, 1}) },
		"corrupt": func() *raft.Log {
			data := batch(m.stamp(), acquire("bad", "x", "", time.Second), release("good", "x", 1))
			return m.entry(data[:len(data)-1])
		},
		"repeated": func() *raft.Log {
			return &raft.Log{Index: m.index, Term: m.term, Type: raft.LogCommand, Data: batch(m.stamp(), acquire("bad", "x", "", time.Second))}
		},
	}
}

func TestApplyStopsAtInvalidEntry(t *testing.T) {
	for name := range fatalEntries(nil) {
		t.Run(name, func(t *testing.T) {
			m := openMachine(t, fsm.Settings{})
			good := m.entry(batch(m.stamp(), acquire("good", "x", "", time.Second)))
			applied := m.index
			stop := fatalEntries(m)[name]()
			after := m.entry(batch(m.stamp(), acquire("after", "x", "", time.Second)))
			got := m.ApplyBatch([]*raft.Log{good, stop, after})
			if outcomes, ok := got[0].([]protocol.Outcome); !ok || outcomes[0].Err != nil {
				t.Errorf("response to the preceding entry = %v, want success", got[0])
			}
			checkStopped(t, m, got[1:])
			// The state is that after the good entry.
			require.Equal(t, applied, m.AppliedIndex())
			require.Equal(t, uint64(1), m.Keys())
			require.Equal(t, uint64(1), m.get("good").Record.Epoch)
			require.Equal(t, applied, m.lastDigest().Index)
		})
	}
}

// checkStopped checks that the responses, and those of all later calls, are the error that
// OnFailure got.
func checkStopped(t *testing.T, m *machine, responses []any) {
	t.Helper()
	if len(m.failures) != 1 {
		t.Fatalf("OnFailure received %v, want one error", m.failures)
	}
	want := m.failures[0]
	responses = append(responses, m.log(batch(m.stamp())))
	_, err := m.Snapshot()
	responses = append(responses, err, m.restore(nil))
	for i, response := range responses {
		err, ok := response.(error)
		if !ok || !errors.Is(err, want) {
			t.Errorf("response %d is %v, want %v", i, response, want)
		}
	}
	if len(m.failures) != 1 {
		t.Errorf("OnFailure was called again: %v", m.failures)
	}
}

func TestStateFileFailureStopsNode(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	require.NoError(t, m.BreakStateFile())
	checkStopped(t, m, []any{m.log(batch(m.stamp()))})
	if m.AppliedIndex() != 1 {
		t.Errorf("AppliedIndex() = %d, want 1", m.AppliedIndex())
	}
}

func TestBatchBeforeOpeningStopsNode(t *testing.T) {
	m := newMachine(t)
	response := m.log(batch(m.stamp(), acquire("k", "x", "", time.Second)))
	var broken *fsm.InvariantError
	if err, ok := response.(error); !ok || !errors.As(err, &broken) {
		t.Errorf("Apply() = %v, want an InvariantError", response)
	}
	checkStopped(t, m, nil)
}

// The FSM keeps 64 digests, or hashes of its state: those after the last 16 entries, and 48 older ones at multiples of
// 64. Here the log ends at 64×70 + 20, so the older ones are at 64×23 to 64×70.
func TestDigestRetention(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	for m.index < 64*70+20 {
		m.do()
	}
	digests := m.Digests()
	if len(digests) != 64 || digests[63].Index != m.index {
		t.Fatalf("got %d digests up to index %d, want 64 up to the applied index",
			len(digests), digests[len(digests)-1].Index)
	}
	for i, d := range digests {
		want := uint64(64 * (23 + i))
		if i >= 48 {
			want = m.index - 63 + uint64(i)
		}
		if d.Index != want {
			t.Errorf("digest %d has index %d, want %d", i, d.Index, want)
		}
	}
	m.do()
	if m.lastDigest().Sum == digests[63].Sum {
		t.Error("digest does not depend on the index")
	}
}

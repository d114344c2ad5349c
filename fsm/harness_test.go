package fsm_test

import (
	"bytes"
	"flag"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

var update = flag.Bool("update", false, "update the golden files in testdata")

// startTime is the wall time of the first opening entry, at which the lease clock starts.
var startTime = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

// machine is an FSM for which the test plays the part of raft and of the leader: it numbers the log entries,
// and stamps them with a clock. To let time pass, set since. The FSM sees the new time with the next batch.
type machine struct {
	*fsm.FSM
	t     testing.TB
	index uint64
	term  uint64
	// since is the clock reading of the next batch, relative to startTime.
	since time.Duration
	// failures holds the errors passed to OnFailure.
	failures []error
}

// newMachine returns an empty FSM.
func newMachine(t testing.TB) *machine {
	t.Helper()
	return newMachineWith(t, fsm.Config{})
}

// newMachineWith is like newMachine, but uses config. It overrides Dir and OnFailure.
func newMachineWith(t testing.TB, config fsm.Config) *machine {
	t.Helper()
	m := &machine{t: t, term: 1}
	config.Dir, config.OnFailure = t.TempDir(), func(err error) { m.failures = append(m.failures, err) }
	f, err := fsm.Open(config)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, f.Close()) })
	m.FSM = f
	return m
}

// openMachine returns an FSM with an opening entry.
func openMachine(t testing.TB, settings fsm.Settings) *machine {
	t.Helper()
	m := newMachine(t)
	m.log(fsm.EncodeOpening(fsm.Opening{Wall: startTime, Settings: settings}))
	return m
}

// entry returns the next log entry, in the version that a leader would write.
func (m *machine) entry(data []byte) *raft.Log {
	m.index++
	if settings, ok := m.Settings(); ok {
		fsm.SetEntryVersion(data, settings.EntryVersion)
	}
	return &raft.Log{Index: m.index, Term: m.term, Type: raft.LogCommand, Data: data}
}

// log applies an encoded entry as the next one, and returns its response.
func (m *machine) log(data []byte) any { return m.Apply(m.entry(data)) }

// stamp returns the leader's clock readings for the next batch.
func (m *machine) stamp() fsm.Stamp {
	return fsm.Stamp{Reading: instant(m.since), Term: m.term, Wall: startTime.Add(m.since)}
}

func batch(stamp fsm.Stamp, mutations ...protocol.Mutation) []byte {
	bodies := make([][]byte, len(mutations))
	for i, mutation := range mutations {
		bodies[i] = fsm.EncodeMutation(mutation)
	}
	return fsm.EncodeBatch(stamp, bodies)
}

// do applies mutations as one batch. Without any, it only advances the cluster clock to m.since.
func (m *machine) do(mutations ...protocol.Mutation) []protocol.Outcome {
	m.t.Helper()
	response := m.log(batch(m.stamp(), mutations...))
	outcomes, ok := response.([]protocol.Outcome)
	if !ok || len(outcomes) != len(mutations) {
		m.t.Fatalf("Apply(entry %d) = %v, want one outcome per mutation", m.index, response)
	}
	return outcomes
}

// mustApply applies one mutation and fails the test if it is rejected.
func (m *machine) mustApply(mutation protocol.Mutation) lease.Result {
	m.t.Helper()
	outcome := m.do(mutation)[0]
	if outcome.Err != nil {
		m.t.Fatal(outcome.Err)
	}
	return outcome.Result
}

func (m *machine) get(key string) query.View {
	m.t.Helper()
	view, err := m.Get(key)
	require.NoError(m.t, err)
	return view
}

// history returns the history of key, or of all keys if key is empty, in pages of limit entries.
func (m *machine) history(key string, limit int) []lease.HistoryEntry {
	m.t.Helper()
	var entries []lease.HistoryEntry
	q := query.History{Key: key, Limit: limit}
	for {
		view, err := m.History(q)
		require.NoError(m.t, err)
		entries = append(entries, view.Entries...)
		if !view.More {
			return entries
		}
		if view.Next == q.After {
			m.t.Fatalf("History(After: %v) did not advance", q.After)
		}
		q.After = view.Next
	}
}

// sink is a raft.SnapshotSink in memory.
type sink struct {
	bytes.Buffer
	closed, cancelled bool
}

func (*sink) ID() string      { return "sink" }
func (s *sink) Close() error  { s.closed = true; return nil }
func (s *sink) Cancel() error { s.cancelled = true; return nil }

// persist takes a snapshot, and writes it to a sink.
func (m *machine) persist(to *sink) error {
	s, err := m.Snapshot()
	if err != nil {
		return err
	}
	return s.Persist(to)
}

// snapshot returns a snapshot of the current state.
func (m *machine) snapshot() []byte {
	m.t.Helper()
	var to sink
	require.NoError(m.t, m.persist(&to))
	if !to.closed || to.cancelled {
		m.t.Fatal("the sink was not closed")
	}
	return to.Bytes()
}

func (m *machine) restore(snapshot []byte) error {
	return m.Restore(io.NopCloser(bytes.NewReader(snapshot)))
}

// restored returns a new machine restored from a snapshot of m.
func (m *machine) restored() *machine {
	m.t.Helper()
	other := newMachine(m.t)
	require.NoError(m.t, other.restore(m.snapshot()))
	other.index = m.index
	other.term = m.term
	other.since = m.since
	return other
}

func (m *machine) lastDigest() query.Digest {
	digests := m.Digests()
	return digests[len(digests)-1]
}

// instant returns the cluster clock at that time after startTime.
func instant(since time.Duration) lease.Instant {
	return lease.Instant(startTime.UnixNano()).Add(since)
}

func acquire(key, owner, requestID string, ttl time.Duration) protocol.Mutation {
	return protocol.MutationOf(lease.AcquireRequest{Key: key, Owner: owner, TTL: ttl, RequestID: requestID})
}

func renew(key, owner string, epoch uint64, ttl time.Duration) protocol.Mutation {
	return protocol.MutationOf(lease.RenewRequest{Key: key, Owner: owner, Epoch: epoch, TTL: ttl})
}

func release(key, owner string, epoch uint64) protocol.Mutation {
	return protocol.MutationOf(lease.ReleaseRequest{Key: key, Owner: owner, Epoch: epoch})
}

func forget(key, owner string, epoch uint64) protocol.Mutation {
	return protocol.MutationOf(lease.ForgetRequest{Key: key, Owner: owner, Epoch: epoch})
}

func evict(key string, epoch uint64, mode lease.Mode, by string) protocol.Mutation {
	return protocol.MutationOf(lease.EvictRequest{Key: key, Epoch: epoch, Mode: mode, By: by})
}

func retire(key string, mode lease.Mode, by string) protocol.Mutation {
	return protocol.RetireMutations(lease.RetireRequest{Keys: []string{key}, Mode: mode, By: by})[0]
}

// golden compares got with a file in testdata.
func golden(t *testing.T, name string, got []byte) {
	t.Helper()
	path := "testdata/" + name
	// Encodings are released formats, so -update only adds new ones. It rewrites scenarios.
	if _, err := os.Stat(path); *update && (err != nil || strings.HasPrefix(name, "scenarios/")) {
		require.NoError(t, os.WriteFile(path, got, 0o644))
	}
	want, err := os.ReadFile(path)
	require.NoError(t, err)
	if !bytes.Equal(got, want) {
		t.Errorf("%s has changed:\n got %q\nwant %q", path, got, want)
	}
}

package sim

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	apiwire "github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// model is the state that every node must have: that of a state machine which applies the committed log once,
// and never restarts, restores a snapshot or deletes old history. The final checks compare each node with it.
// It reads the log from the cluster's oracle, which records every entry that any node writes.
//
// The model runs the same state machine code as the nodes, so it cannot find a bug in the rules for leases.
// Package check finds those, by comparing the model's state with what clients saw.
type model struct {
	cluster  *Cluster
	state    *fsm.FSM
	sessions *sessionModel // checks the rules of sessions independently
	applied  logPosition   // the last entry that the model has applied
	// digests has the hash of every state that the model has had.
	digests map[query.Digest]bool
	// trimmed is set once the setting history-operations, which limits the stored history of leases, was
	// lowered. Nodes then lack the oldest history.
	trimmed bool
}

func openModel(c *Cluster) (*model, error) {
	l := fsm.DefaultLimits()
	l.TrimEntries = 0 // delete no history when history-operations is lowered

	// Nodes may be upgraded during the run, so the model accepts the newest version of entries.
	state, err := fsm.Open(fsm.Config{Dir: filepath.Join(c.dir, "model"), Limits: l, EntryVersion: nextVersion})
	if err != nil {
		return nil, fmt.Errorf("open the model: %w", err)
	}
	return &model{cluster: c, state: state, sessions: newSessionModel(c), digests: map[query.Digest]bool{}}, nil
}

// advance applies everything that is committed. It then records a violation for each node that has had a
// state that the model never had. It fails if there is no leader.
func (m *model) advance(ctx context.Context) error {
	committed, err := m.cluster.committed(ctx)
	if err != nil {
		return err
	}
	entries, err := m.cluster.oracle.between(m.applied, committed)
	if err != nil {
		return err
	}

	for _, e := range entries {
		if e.Type != raft.LogCommand && e.Type != raft.LogConfiguration {
			continue
		}
		if err := m.apply(e); err != nil {
			return err
		}
	}
	m.applied = committed
	m.checkDigests()
	return nil
}

// apply applies one entry, checks its outcomes against the rules of sessions, and notes the digest
// of the resulting state.
func (m *model) apply(e *raft.Log) (err error) {
	results := m.state.ApplyBatch([]*raft.Log{e})
	if outcomes, ok := results[0].([]protocol.Outcome); ok {
		for _, o := range outcomes {
			if o.Session == nil {
				continue
			}

			// A response for a session lists the keys that have left it. The state machine's outcome does not
			// have that list yet, so look it up.
			o.Session.Detached, err = m.state.Detached(*o.Session)
			if err != nil {
				return err
			}
		}
		m.sessions.apply(outcomes)
	}

	if digests := m.state.Digests(); len(digests) > 0 {
		m.digests[digests[len(digests)-1]] = true
	}
	if settings, ok := m.state.Settings(); ok && settings.HistoryOperations < fsm.DefaultSettings().HistoryOperations {
		m.trimmed = true
	}
	return nil
}

// checkDigests examines the digests that the oracle has sampled from the nodes. For each node, it reports the
// first index at which the node had a state that the model never had.
func (m *model) checkDigests() {
	first := map[*machine]uint64{}
	for d, node := range m.cluster.oracle.takeDigests(m.applied.index) {
		m.cluster.checks.count(eventUncommitted)
		if d.Index == 0 || m.digests[d] { // at index 0, the node had applied nothing
			continue
		}
		if index, known := first[node]; !known || d.Index < index {
			first[node] = d.Index
		}
	}
	for node, index := range first {
		m.cluster.recordEvent(node, eventUncommitted,
			fmt.Sprintf("its state at index %d does not result from the committed entries", index))
	}
}

// committed returns the last entry that a confirmed leader has applied.
func (c *Cluster) committed(ctx context.Context) (logPosition, error) {
	for _, m := range c.machines {
		b := m.backend()
		if b == nil {
			continue
		}
		term := b.Term()
		if !b.IsLeader() {
			continue
		}
		if err := b.ConfirmLeadership(ctx); err != nil {
			continue
		}

		// A confirmed leader has applied an entry of its own term. So its last applied entry has that term,
		// unless the term has changed meanwhile.
		index := b.AppliedIndex()
		if b.Term() == term {
			return logPosition{index, term}, nil
		}
	}
	return logPosition{}, errors.New("no leader available")
}

// contents is a whole state. Its times are in whole milliseconds, as the API reports them.
type contents struct {
	records []lease.Record
	history []lease.HistoryEntry
}

// contents returns the model's state, in the form in which a node's API would return it.
func (m *model) contents() (contents, error) {
	list, err := m.state.List(query.List{})
	if err != nil {
		return contents{}, err
	}
	c := contents{records: list.Records}
	for i, r := range c.records {
		c.records[i].LeaseUntil = protocol.InstantFromMillis(r.LeaseUntil.Millis())
	}

	view := query.HistoryView{More: true}
	for view.More {
		view, err = m.state.History(query.History{After: view.Next})
		if err != nil {
			return contents{}, err
		}
		// The round trip drops the precision that the API does not have.
		page, err := apiwire.HistoryPageFromProto(apiwire.HistoryPageToProto(lease.HistoryPage{Entries: view.Entries}))
		if err != nil {
			return contents{}, err
		}
		c.history = append(c.history, page.Entries...)
	}
	return c, nil
}

// compare returns the first difference between the contents of a node and those of the model.
func (m *model) compare(got, want contents) error {
	if err := firstDifference(got.records, want.records); err != nil {
		return fmt.Errorf("records: %w", err)
	}

	// Nodes delete old renewals separately from other old operations, so compare the two kinds separately.
	for _, renewals := range []bool{false, true} {
		isOtherKind := func(e lease.HistoryEntry) bool { return (e.Op == lease.OpRenew) != renewals }
		got := slices.DeleteFunc(slices.Clone(got.history), isOtherKind)
		want := slices.DeleteFunc(slices.Clone(want.history), isOtherKind)
		if m.trimmed {
			deleted := max(0, len(want)-len(got)) // the oldest entries, which the node no longer has
			want = want[deleted:]
		}
		if err := firstDifference(got, want); err != nil {
			return fmt.Errorf("history: %w", err)
		}
	}
	return nil
}

// firstDifference returns an error for the first position at which got and want differ, or nil. It compares
// by text, so that a nil map equals an empty one.
func firstDifference[T any](got, want []T) error {
	text := func(all []T, i int) string {
		if i >= len(all) {
			return "nothing"
		}
		return fmt.Sprintf("%+v", all[i])
	}
	for i := range max(len(got), len(want)) {
		if g, w := text(got, i), text(want, i); g != w {
			return fmt.Errorf("at position %d, got %s, want %s", i, g, w)
		}
	}
	return nil
}

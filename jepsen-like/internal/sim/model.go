package sim

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/fsm"
	apiwire "github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// model is the state that every node must have: that of a state machine which applies the committed
// log once, and never restarts, restores a snapshot or trims its history. It shares
// the rules with the nodes. Package check tests those, by comparing it with what clients saw.
type model struct {
	cluster  *Cluster
	state    *fsm.FSM
	sessions *sessionModel
	applied  logPosition
	digests  map[query.Digest]bool
	// trimmed is set once history-operations was lowered. Nodes then lack the oldest history.
	trimmed bool
}

func openModel(c *Cluster) (*model, error) {
	l := fsm.DefaultLimits()
	l.TrimEntries = 0
	state, err := fsm.Open(fsm.Config{Dir: filepath.Join(c.dir, "model"), Limits: l, EntryVersion: nextVersion})
	if err != nil {
		return nil, fmt.Errorf("open the model: %w", err)
	}
	return &model{cluster: c, state: state, sessions: newSessionModel(c), digests: map[query.Digest]bool{}}, nil
}

// advance applies everything that is committed, and reports the nodes that had another state on the
// way. It fails if there is no leader.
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
	if outcomes, ok := results[0].([]lease.Outcome); ok {
		for _, o := range outcomes {
			if o.Session == nil {
				continue
			}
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

// checkDigests reports the first index at which each node had a state that the model never had.
func (m *model) checkDigests() {
	first := map[*nodeHost]uint64{}
	for d, node := range m.cluster.oracle.takeDigests(m.applied.index) {
		m.cluster.evidence.add(uncommitted)
		if d.Index == 0 || m.digests[d] {
			continue
		}
		if index, known := first[node]; !known || d.Index < index {
			first[node] = d.Index
		}
	}
	for node, index := range first {
		m.cluster.event(node, uncommitted,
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
		// A leader that serves has applied an entry of its own term.
		index := b.AppliedIndex()
		if b.Term() == term {
			return logPosition{index, term}, nil
		}
	}
	return logPosition{}, errors.New("no leader available")
}

// contents is a whole state, as precise as the API reports it.
type contents struct {
	records []lease.Record
	history []lease.HistoryEntry
}

func (m *model) contents() (contents, error) {
	list, err := m.state.List(query.List{})
	if err != nil {
		return contents{}, err
	}
	c := contents{records: list.Records}
	for i, r := range c.records {
		c.records[i].LeaseUntil = lease.InstantFromMillis(r.LeaseUntil.Millis())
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
	for _, renewals := range []bool{false, true} { // they are trimmed separately
		other := func(e lease.HistoryEntry) bool { return (e.Op == lease.OpRenew) != renewals }
		got := slices.DeleteFunc(slices.Clone(got.history), other)
		want := slices.DeleteFunc(slices.Clone(want.history), other)
		if m.trimmed {
			want = want[max(0, len(want)-len(got)):]
		}
		if err := firstDifference(got, want); err != nil {
			return fmt.Errorf("history: %w", err)
		}
	}
	return nil
}

// firstDifference compares by text, so that a nil map equals an empty one.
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

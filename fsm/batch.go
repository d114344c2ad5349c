package fsm

import (
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// batchState is the state while one log entry is applied: later mutations see the changes of earlier ones.
type batchState struct {
	meta     meta
	wall     uint64 // the proposer's wall time in nanoseconds
	sessions sessionBatch

	prior   priorRecords
	changes []change
	// changedRecords has the result of the latest change to each key. It is never iterated, because its order would
	// differ between nodes.
	changedRecords map[string]*stored
	counts         prefixCounts // the number of keys under each prefix, for quotas
}

func newBatchState(prior priorState, m meta, e entry) *batchState {
	return &batchState{
		meta:           m,
		wall:           wallNanos(e.stamp.Wall),
		sessions:       newSessionBatch(prior.sessions),
		prior:          prior.records,
		changes:        make([]change, 0, len(e.mutations)),
		changedRecords: make(map[string]*stored, len(e.mutations)),
	}
}

// mutateAll applies mutations in order, and returns the outcome of each.
func (b *batchState) mutateAll(mutations []protocol.Mutation) (outcomes []protocol.Outcome, err error) {
	outcomes = make([]protocol.Outcome, len(mutations))
	for i, mutation := range mutations {
		outcomes[i], err = b.mutate(mutation, uint32(i))
		if err != nil {
			return nil, err
		}
	}
	return outcomes, nil
}

// mutate applies m. A rejection is an outcome; an error must stop the node.
func (b *batchState) mutate(m protocol.Mutation, ordinal uint32) (protocol.Outcome, error) {
	if err := m.Validate(); err != nil {
		return protocol.Outcome{Err: err}, nil
	}
	switch m.Op {
	case protocol.OpOpenSession:
		return b.openSession(m)
	case protocol.OpRenewSession:
		return b.renewSession(m)
	}

	current, err := b.record(m.Key)
	if err != nil {
		return protocol.Outcome{}, err
	}

	s := step{batch: b, mutation: m, ordinal: ordinal, before: current, record: lease.Record{Key: m.Key}}
	if current != nil {
		s.record = current.record
	}

	switch m.Op {
	case lease.OpEvict:
		return s.evict()
	case lease.OpRetire:
		return s.retire()
	case lease.OpAcquire:
		return s.acquire()
	case lease.OpRenew:
		return s.renew()
	case lease.OpRelease:
		return s.release()
	case protocol.OpDetach:
		return s.applyDetach()
	default:
		return s.forget()
	}
}

// record returns the current record of key, or nil. Renewing a session does not rewrite its leases, so the
// expiry of an attached lease is extended here to that of its session.
func (b *batchState) record(key string) (*stored, error) {
	s, ok := b.changedRecords[key]
	if !ok {
		var err error
		s, err = b.prior.record(key)
		if err != nil {
			return nil, err
		}
	}
	if s == nil || s.record.Session == 0 {
		return s, nil
	}

	until, err := b.sessions.expiry(s.record.Session)
	extended := *s
	extended.record.LeaseUntil = max(s.record.LeaseUntil, until)
	return &extended, err
}

package raftnet

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/protocol"
)

// EntryTimes holds the times of a log entry on the leader that proposed it. They are wall-clock
// times, for traces only; no decision uses them.
type EntryTimes struct {
	Index uint64
	// Mutations is the number of mutations in the entry.
	Mutations int
	// Appended is when the leader began to write and replicate the entry, Committed when the
	// state machine received it, and Applied when the state machine had applied it together
	// with the other entries of the same call.
	Appended, Committed, Applied time.Time
}

// timedOutcomes is the state machine's response to an entry, with its times. raft returns it
// only to the proposer, so the times are neither in the log nor in the state.
type timedOutcomes struct {
	outcomes []protocol.Outcome
	times    EntryTimes
}

// tracedFSM wraps the state machine of a node with tracing, and adds times to its responses.
type tracedFSM struct{ timedFSM }

var _ raft.BatchingFSM = tracedFSM{}

// ApplyBatch implements [raft.BatchingFSM].
func (f tracedFSM) ApplyBatch(logs []*raft.Log) []any {
	committed := time.Now()
	results := f.timedFSM.ApplyBatch(logs)
	applied := time.Now()
	for i, result := range results {
		if outcomes, ok := result.([]protocol.Outcome); ok {
			times := EntryTimes{
				Index:     logs[i].Index,
				Mutations: len(outcomes),
				Appended:  logs[i].AppendedAt,
				Committed: committed,
				Applied:   applied,
			}
			results[i] = &timedOutcomes{outcomes, times}
		}
	}
	return results
}

// reportTraces calls Trace for the items of an entry, and returns the state machine's response
// without the times.
func (p *proposer) reportTraces(items []*item, result any) any {
	timed, ok := result.(*timedOutcomes)
	if !ok {
		return result
	}
	for _, it := range items {
		switch {
		case it.poll != nil:
			p.cfg.Trace(it.poll.ctx, timed.times)
		case it.mutation != nil:
			p.cfg.Trace(it.call.ctx, timed.times)
		}
	}
	return timed.outcomes
}

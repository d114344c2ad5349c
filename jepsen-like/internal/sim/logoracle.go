package sim

import (
	"bytes"
	"fmt"
	"slices"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/state/query"
)

// logOracle records every entry that any node writes, and detects different entries with the same
// index and term. Raft would treat such logs as equal forever, and the divergence might never show
// in the state.
//
// The [model] reads the committed log from here. The oracle also collects digests, which are hashes of the
// nodes' states, for the model to compare with its own.
type logOracle struct {
	mu      sync.Mutex
	entries map[logPosition]loggedEntry
	digests map[query.Digest]*machine // for each digest, a node that reported it
}

// logPosition identifies an entry. Leaders of different terms can write different entries at one index.
type logPosition struct{ index, term uint64 }

// loggedEntry is an entry with the term of its predecessor, so that a log can be followed backward.
type loggedEntry struct {
	log          raft.Log
	previousTerm uint64
}

func newLogOracle() *logOracle {
	return &logOracle{entries: map[logPosition]loggedEntry{}, digests: map[query.Digest]*machine{}}
}

// recordEntries records entries that a node is about to append, and returns what is wrong with them, or "".
// termAt returns the term of an entry that the node has.
func (o *logOracle) recordEntries(entries []*raft.Log, termAt func(index uint64) uint64) string {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, e := range entries {
		at := logPosition{e.Index, e.Term}
		if known, ok := o.entries[at]; ok {
			if known.log.Type != e.Type || !bytes.Equal(known.log.Data, e.Data) {
				return fmt.Sprintf("entry %d of term %d (%v) differs from that of another node", e.Index, e.Term, e.Type)
			}
			continue
		}

		// The entry is new. Its predecessor has the same term, unless it is the first entry of its leader.
		previous := e.Term
		if _, ok := o.entries[logPosition{e.Index - 1, e.Term}]; !ok {
			previous = termAt(e.Index - 1)
		}
		o.entries[at] = loggedEntry{*e, previous}
	}
	return ""
}

// between returns the entries after from, up to and including to. An index and a term determine
// the whole log before them, so if to is committed, these are the committed entries.
func (o *logOracle) between(from, to logPosition) ([]*raft.Log, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	var entries []*raft.Log

	// Walk backward from to.
	for at := to; at != from; {
		e, ok := o.entries[at]
		if !ok || at.index <= from.index {
			return nil, fmt.Errorf(
				"the committed entry %+v does not follow the committed entry %+v: it leads back to %+v", to, from, at)
		}
		entries = append(entries, &e.log)
		at = logPosition{at.index - 1, e.previousTerm}
	}
	slices.Reverse(entries)
	return entries, nil
}

// sampleDigest records the digest of the current state of proc. It need not record every state: once a node
// has applied a wrong entry, its later digests are wrong too.
func (proc *process) sampleDigest() {
	backend := proc.backend.Load()
	if backend == nil {
		return
	}
	if digests := backend.Digests(); len(digests) > 0 && !proc.isDead() {
		o := proc.machine.cluster.oracle
		o.mu.Lock()
		defer o.mu.Unlock()
		o.digests[digests[len(digests)-1]] = proc.machine
	}
}

// takeDigests removes and returns the recorded digests up to index.
func (o *logOracle) takeDigests(index uint64) map[query.Digest]*machine {
	o.mu.Lock()
	defer o.mu.Unlock()
	taken := map[query.Digest]*machine{}
	for d, m := range o.digests {
		if d.Index <= index {
			taken[d] = m
			delete(o.digests, d)
		}
	}
	return taken
}

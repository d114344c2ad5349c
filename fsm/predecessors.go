package fsm

import (
	"fmt"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/internal/protocol"
)

// Restoring a backup creates a cluster with a new ID. A client that expects the old ID may switch to ("follow")
// the new cluster, but not to an unrelated one. So a cluster remembers the clusters that it descends from.

// maxPredecessors is the number of restores that a client can miss and still follow.
const maxPredecessors = 16

// Predecessors are the IDs of the clusters that a cluster was restored from, newest first and
// separated by spaces. A string keeps the state comparable and safe to copy.
type Predecessors string

func (p Predecessors) ids() []string { return strings.Fields(string(p)) }

// With returns p with id as the newest predecessor. It drops the oldest one at the limit.
func (p Predecessors) With(id string) Predecessors {
	ids := append([]string{id}, p.ids()...)
	return Predecessors(strings.Join(ids[:min(len(ids), maxPredecessors)], " "))
}

// RestoredFrom reports whether a finished restore made this cluster a successor of that one. An
// unfinished restore may be abandoned, and clients that had followed it would be stranded.
func (f *FSM) RestoredFrom(clusterID string) bool {
	r := f.applied.latest().restore
	return r.finished && slices.Contains(r.predecessors.ids(), clusterID)
}

// appendPredecessors encodes p. It appends nothing for an empty list, which the decoder recognizes by the end
// of its input. So p must be the last field of a format.
func appendPredecessors(b []byte, p Predecessors) []byte {
	if p == "" {
		return b
	}
	return appendText(b, string(p))
}

func (r *reader) predecessors() Predecessors {
	if r.off == len(r.in) {
		return ""
	}
	text := r.text()
	ids := strings.SplitN(text, " ", maxPredecessors+1)
	if len(ids) > maxPredecessors {
		r.fail(fmt.Sprintf("more than %d predecessors", maxPredecessors))
	}
	for _, id := range ids {
		if err := protocol.ValidateClusterID(id); err != nil {
			r.fail(err.Error())
		}
	}
	return Predecessors(text)
}

package workload

import (
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// This file is the part of the [Ledger] that tracks each key's owner, from the holders' reports. The harness
// uses it to aim a fault at an owner, and to see when a successor is at work.

// Owner is the holder that reported the highest epoch of a key.
type Owner struct {
	reporter.Grant
	Holder string
	// Rounds counts the writes to the key, across all its owners, to show that work continues. Writes within one
	// [history.RoundInterval] count as one round. A write does not count if a newer owner has already reported.
	Rounds int
	// LateWrites counts the writes that had an older epoch than the owner's.
	LateWrites int

	nextRound time.Duration // the earliest time at which a write counts again
}

// Owner returns the owner of key, or the zero value.
func (l *Ledger) Owner(key string) Owner {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.owners[key]
}

// Victim returns the owner to aim a fault at: the owner of the preferred key. If no holder has reported that key, it
// returns the owner with the highest epoch of any key. The owner's lease may have ended.
func (l *Ledger) Victim(preferred string) (victim Owner) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key, o := range l.owners {
		if key == preferred {
			return o
		}
		if o.Epoch > victim.Epoch {
			victim = o
		}
	}
	return victim
}

// noteOwnerLocked makes holder the owner of g's key, if g has the highest epoch so far.
func (l *Ledger) noteOwnerLocked(holder string, g reporter.Grant) {
	if o := l.owners[g.Key]; g.Epoch > o.Epoch {
		o.Grant = g
		o.Holder = holder
		l.owners[g.Key] = o
	}
}

// countWriteLocked adds w to [Owner.LateWrites], or to [Owner.Rounds] if it begins a new round.
func (l *Ledger) countWriteLocked(w history.Write) {
	o := l.owners[w.Key]
	switch {
	case w.Token < o.Epoch:
		o.LateWrites++
	case w.At >= o.nextRound:
		o.Rounds++
		o.nextRound = w.At + history.RoundInterval
	}
	l.owners[w.Key] = o
}

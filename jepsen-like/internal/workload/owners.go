package workload

import (
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// Owner is the holder that reported the highest epoch of a key.
type Owner struct {
	reporter.Grant
	Holder string
	// Rounds counts the writes on the key, by any holder, with the epoch that was then the highest.
	// Those within a [history.RoundInterval] count as one.
	Rounds int

	nextRound time.Duration
}

// Owner returns the owner of key, or the zero value.
func (l *Ledger) Owner(key string) Owner {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.owners[key]
}

// Victim returns the owner of the preferred key or, if nobody has used that, of the key with the
// highest epoch. Its lease may have ended.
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

// useLocked notes a report that holder has used g.
func (l *Ledger) useLocked(holder string, g reporter.Grant) {
	if o := l.owners[g.Key]; g.Epoch > o.Epoch {
		o.Grant = g
		o.Holder = holder
		l.owners[g.Key] = o
	}
}

func (l *Ledger) countRoundLocked(w reporter.Write) {
	if o := l.owners[w.Key]; w.Token == o.Epoch && w.At >= o.nextRound {
		o.Rounds++
		o.nextRound = w.At + history.RoundInterval
		l.owners[w.Key] = o
	}
}

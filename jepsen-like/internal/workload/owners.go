package workload

import (
	"time"

	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// Owner is the holder that reported the highest epoch of a key.
type Owner struct {
	reporter.Grant
	Holder string
	// Writes counts the writes on the key, by any holder, with the epoch that was then the highest.
	Writes int

	seen time.Duration // of the last report
}

// Owner returns the owner of key, or the zero value.
func (l *Ledger) Owner(key string) Owner {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.owners[key]
}

// ActiveOwner returns the owner that reported last. It may have released the key since.
func (l *Ledger) ActiveOwner() (last Owner, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, o := range l.owners {
		if o.seen >= last.seen {
			last, ok = o, true
		}
	}
	return last, ok
}

// useLocked notes a report that holder has used g.
func (l *Ledger) useLocked(holder string, g reporter.Grant, at time.Duration, writes int) {
	o := l.owners[g.Key]
	if g.Epoch > o.Epoch {
		o = Owner{Grant: g, Holder: holder, Writes: o.Writes}
	}
	if g == o.Grant {
		o.seen, o.Writes = at, o.Writes+writes
		l.owners[g.Key] = o
	}
}

package workload

import (
	"cmp"
	"maps"
	"slices"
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
	contended bool // the key has had another holder
}

// Owner returns the owner of key, or the zero value.
func (l *Ledger) Owner(key string) Owner {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.owners[key]
}

// Owners returns the owners of all keys. Their leases may have ended.
func (l *Ledger) Owners() []Owner {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Collect(maps.Values(l.owners))
}

// Victim returns the keys of the holder that is the most likely to lose one to another: the one
// with the most contended keys, and then with the most keys.
func Victim(owners []Owner) (keys []Owner) {
	byHolder, contended := map[string][]Owner{}, map[string]int{}
	var victim string
	for _, o := range owners {
		byHolder[o.Holder] = append(byHolder[o.Holder], o)
		if o.contended {
			contended[o.Holder]++
		}
		if cmp.Or(contended[o.Holder]-contended[victim], len(byHolder[o.Holder])-len(byHolder[victim])) > 0 {
			victim = o.Holder
		}
	}
	return byHolder[victim]
}

// useLocked notes a report that holder has used g.
func (l *Ledger) useLocked(holder string, g reporter.Grant) {
	if o := l.owners[g.Key]; g.Epoch > o.Epoch {
		o.contended = o.contended || o.Epoch > 0 && o.Holder != holder
		o.Grant, o.Holder = g, holder
		l.owners[g.Key] = o
	}
}

func (l *Ledger) countRoundLocked(w reporter.Write) {
	if o := l.owners[w.Key]; w.Token == o.Epoch && w.At >= o.nextRound {
		o.Rounds, o.nextRound = o.Rounds+1, w.At+history.RoundInterval
		l.owners[w.Key] = o
	}
}

package raftnet

import (
	"time"

	"github.com/leasenode/leasenode/lease"
)

// leadership is a term that this node leads and has opened, with the cluster clock of that
// term: the opening entry's now, plus the monotonic time since that entry was applied. The
// anchor is read after the entry is applied, so the clock can be late, but never ahead of real
// time.
type leadership struct {
	term   uint64
	base   lease.Instant
	anchor time.Duration
	// frozen pins the clock to base; see [Config.TestClock].
	frozen bool
}

// reading returns the cluster clock when the monotonic clock is at mono.
func (l *leadership) reading(mono time.Duration) lease.Instant {
	if l.frozen {
		return l.base
	}
	return l.base.Add(max(0, mono-l.anchor))
}

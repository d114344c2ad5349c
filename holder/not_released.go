package holder

import (
	"fmt"
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
)

// NotReleasedError lists the leases that [Holder.Shutdown] could not release.
type NotReleasedError struct {
	// Leases is never empty.
	Leases []NotReleased
}

// NotReleased describes a lease that has ended locally but may remain at the store.
type NotReleased struct {
	Key   string
	Epoch uint64
	// Remaining is the maximum time from the return of Shutdown until the lease expires, excluding
	// any time in which the cluster has no leader.
	Remaining time.Duration
	// Err is why it was not released.
	Err error
}

func (e *NotReleasedError) Error() string {
	const maxListed = 3
	var text strings.Builder
	fmt.Fprintf(&text, "%d leases were not released and will expire:", len(e.Leases))
	for i, l := range e.Leases {
		if i == maxListed {
			fmt.Fprintf(&text, "; and %d others", len(e.Leases)-maxListed)
			break
		}
		if i > 0 {
			text.WriteString(";")
		}
		fmt.Fprintf(&text, " %q at epoch %d within %v (%v)", l.Key, l.Epoch, l.Remaining.Round(time.Millisecond), l.Err)
	}
	return text.String()
}

// Unwrap returns why each lease was not released.
func (e *NotReleasedError) Unwrap() []error {
	errs := make([]error, len(e.Leases))
	for i, l := range e.Leases {
		errs[i] = l.Err
	}
	return errs
}

// notReleased describes l, whose release failed with err.
func (l *Lease) notReleased(err error) NotReleased {
	n := NotReleased{Key: l.Key(), Epoch: l.Epoch(), Err: err}
	l.holder.step(func(c *core.Core) { n.Remaining = c.ExpiresWithin(&l.state) })
	return n
}

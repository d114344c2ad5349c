package holder

import (
	"fmt"
	"strings"
	"time"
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
	const most = 3
	var text strings.Builder
	fmt.Fprintf(&text, "%d leases were not released and will expire:", len(e.Leases))
	for i, l := range e.Leases {
		if i == most {
			fmt.Fprintf(&text, "; and %d others", len(e.Leases)-most)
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

// notReleased describes l, whose release failed with err. An unacknowledged renewal may have
// extended it by a full TTL.
func (l *Lease) notReleased(err error) NotReleased {
	l.mu.Lock()
	defer l.mu.Unlock()
	end, unconfirmed := l.end, l.renewals.unconfirmed() || l.requests.busy
	if s := l.session; s != nil {
		end, unconfirmed = max(end, s.end()), unconfirmed || s.progress().unconfirmed()
	}
	remaining := max(0, end-l.holder.clock.Monotonic())
	if unconfirmed {
		remaining = l.holder.timing.ttl
	}
	return NotReleased{Key: l.key, Epoch: l.epoch, Remaining: remaining, Err: err}
}

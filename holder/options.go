package holder

import (
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// AcquireOption configures [Holder.Acquire] and [Holder.Await]. It is also a [RunOption].
type AcquireOption func(*acquireOptions)

func (o AcquireOption) apply(r *runner) { o(&r.acquireOpts) }

type acquireOptions struct {
	notify     func(lease.HeldError) // from WithWaitObserver
	atLeast    time.Duration         // from WithAtLeast
	slots      *int                  // from WithSlots; nil for a plain key
	nextRound  bool                  // from WithWaitForNextRound
	attributes map[string]string     // from WithAttributes; nil for those of the holder

	unsupervised bool // the caller gets the lease, so the holder cannot see its work end as it does in Run
}

// WithAttributes replaces [Config.Attributes] for this lease, unless attributes is nil. It copies the map.
func WithAttributes(attributes map[string]string) AcquireOption {
	attributes = maps.Clone(attributes)
	return func(o *acquireOptions) { o.attributes = attributes }
}

func (o acquireOptions) attributesOr(fallback map[string]string) map[string]string {
	if o.attributes == nil {
		return fallback
	}
	return o.attributes
}

// WithWaitObserver reports the current owner of the key during a wait. notify is called once the
// owner is known, and whenever the owner, epoch or queue position changes. Calls are sequential and
// block the wait. None occurs after the wait returns, or while [Holder.Run] is running its work.
// Behind other waiters of the same holder, the position is a lower bound.
func WithWaitObserver(notify func(lease.HeldError)) AcquireOption {
	return func(o *acquireOptions) { o.notify = notify }
}

// WithAtLeast keeps the key taken for at least d after the grant, even if the lease is released
// or the process crashes. It makes a job that several hosts start at about the same time run once:
// [Holder.Acquire] and [Holder.Run] return a [*lease.HeldError] on the other hosts. [Holder.Await]
// and [WithReacquire] would run the job again, so they reject it; see [WithWaitForNextRound].
//
// For example, three hosts start a job at midnight, a few seconds apart, and it takes one second. With a plain
// lease, each would run it. With WithAtLeast(time.Minute), only the first does.
//
// d is whole milliseconds from 0 to 24 h, and at most the cluster's max-ttl-ms; otherwise the call
// returns a [*lease.InvalidError]. The grant has a TTL of d if that is longer than [Config.TTL].
// Renewals and fencing still use Config.TTL. If [Lease.Release] or [Holder.Shutdown] comes early, the
// store frees the key once d has passed, plus 1% for clock drift.
func WithAtLeast(d time.Duration) AcquireOption {
	return func(o *acquireOptions) { o.atLeast = d }
}

// WithWaitForNextRound lets [Holder.Await] and [Holder.Run] wait despite [WithAtLeast]. Every caller then runs
// the job in a "round" of its own, which starts at least the duration of WithAtLeast after the previous one. It
// has no other effect.
func WithWaitForNextRound() AcquireOption { return func(o *acquireOptions) { o.nextRound = true } }

// skipsRound reports whether a held key means that another host runs the job, so that the caller must not wait.
func (o acquireOptions) skipsRound() bool { return o.atLeast > 0 && !o.nextRound }

func (o acquireOptions) validate(key string, mode acquireMode) error {
	faults := []error{protocol.ValidateKey(key)}
	if mode == waitIfHeld && o.skipsRound() {
		faults = append(faults, &lease.InvalidError{
			Field:   "at_least",
			Problem: "is set for Await, which would run the job on every host",
			Limit:   "used with Acquire, Run or WithWaitForNextRound",
		})
	}
	if o.atLeast < 0 || o.atLeast > lease.MaxTTL || o.atLeast%time.Millisecond != 0 {
		faults = append(faults, &lease.InvalidError{
			Field:   "at_least",
			Problem: fmt.Sprintf("is %v", o.atLeast),
			Limit:   fmt.Sprintf("whole milliseconds from 0 to %v", lease.MaxTTL),
		})
	}

	switch {
	case o.slots == nil:
	case *o.slots < 1 || *o.slots > MaxSlots:
		faults = append(faults, &lease.InvalidError{
			Field:   "slots",
			Problem: fmt.Sprintf("is %d", *o.slots),
			Limit:   fmt.Sprintf("1 to %d", MaxSlots),
		})
	case faults[0] == nil: // the key is valid, but may be too long with the highest slot number
		faults[0] = protocol.ValidateKey(slotKey(key, *o.slots-1))
	}
	return errors.Join(faults...)
}

// keepFor delays a release at the store for d, plus 1% for clock drift. It is called when the
// application gets the lease, so that a grant that nobody has used is released as usual.
func (l *Lease) keepFor(d time.Duration) {
	if d > 0 {
		l.holder.step(func(c *core.Core) { c.KeepFor(&l.state, d) })
	}
}

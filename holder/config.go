package holder

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Config configures a [Holder]. [New] validates it.
type Config struct {
	// Owner is the owner's name, for people and other holders: 1 to 256 bytes, not blank. Make
	// it unique to this process, for instance with the host's name. A key that another process
	// holds under the same name is refused all the same, but nobody can tell the two apart.
	Owner string
	// TTL is how long a lease lasts without a renewal: whole milliseconds from 100 ms to 24 h.
	// If this process dies, its keys are free after that time. If the store cannot be reached
	// for that time, less the margin, this process stops. A failover of the store takes up to 3
	// s: 10 s is a good value, and below 5 s a failover fences.
	TTL time.Duration
	// Margin is how long before the lease's end the holder stops: more than 0 and less than TTL.
	// 0 stands for a fifth of TTL. It has to cover the time that your work takes to stop, and a
	// difference of margin / ttl in the rates of two clocks.
	Margin time.Duration
	// Renewal is who renews the leases: the holder ([Automatic]), or only your calls of
	// [Lease.Renew] ([Manual]).
	Renewal Renewal
	// Attributes are stored with each lease for others to read, such as the address of this
	// process: at most 32 pairs and 4 KiB. May be nil.
	Attributes map[string]string
	// Clock measures the leases. Nil stands for [NewClock]. Tests in a bubble of
	// testing/synctest need [lease.NewSystemClock], which follows the time of the bubble.
	Clock lease.Clock
	// Logger logs the changes of leases. It also logs a warning when no node has served the
	// holder's calls for about 5 s, repeats that rarely, and logs when a node serves again. When
	// many leases are fenced, as in an outage, the first has a line, and there is one with
	// counts when none is fenced any more; the others are at debug level.
	//
	// If it is nil, warnings go to [slog.Default]. To log nothing, use [slog.DiscardHandler].
	//
	// Records pass through a bounded queue, so a blocked logger never delays fencing or renewals.
	// When the queue is full, records are dropped and a warning reports how many. [Holder.Close]
	// and [Holder.Shutdown] flush it.
	Logger *slog.Logger
	// OnChange is called with each change of each lease, one at a time, in order, on a goroutine
	// of the holder's own. It blocks only later calls. If it hangs until more than 10,000
	// changes wait, it gets only the latest of each lease, and nothing of leases that came and went
	// meanwhile. It may use the leases, but must not close the
	// holder. Nil for none.
	OnChange func(Change)
}

// Renewal says who renews the leases of a [Holder].
type Renewal uint8

const (
	// Automatic renewals keep a lease for as long as the process lives, also if its work hangs.
	Automatic Renewal = iota
	// Manual is for work that is to keep its lease only while it makes progress: it calls
	// [Lease.Renew] itself, at least every third of the ttl. If it does not, the lease is fenced at
	// its deadline, and others can have the key when it ends. Release a lease that you do not renew
	// any more: the holder does not find out by itself that the store has ended it.
	Manual
)

// Validate returns every fault of c, joined, or nil. Each is an [*lease.InvalidError].
func (c Config) Validate() error {
	request := lease.AcquireRequest{Key: "any", Owner: c.Owner, TTL: c.TTL, Attributes: c.Attributes}
	faults := []error{request.Mutation().Validate()}
	if c.Margin < 0 || c.Margin >= c.TTL {
		faults = append(faults, &lease.InvalidError{
			Field: "margin", Problem: fmt.Sprintf("%v leaves no usable time", c.Margin),
			Limit: fmt.Sprintf("0 or more and less than the ttl of %v", c.TTL),
		})
	}
	if c.Renewal > Manual {
		faults = append(faults, &lease.InvalidError{Field: "renewal", Problem: fmt.Sprintf("is %d", c.Renewal), Limit: "Automatic or Manual"})
	}
	return errors.Join(faults...)
}

// withDefaults returns a copy of c with the defaults filled in.
func (c Config) withDefaults() Config {
	if c.Margin == 0 {
		c.Margin = c.TTL / 5
	}
	c.Attributes = maps.Clone(c.Attributes)
	if c.Clock == nil {
		c.Clock = NewClock()
	}
	return c
}

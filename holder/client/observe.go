package client

import (
	"context"
	"fmt"
	"iter"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// ObserveOption configures [Client.Observe].
type ObserveOption func(*observation)

// WithRenewals makes [Client.Observe] also yield a value for each Renew and Forget. Remaining is
// then relative to the last renewal. Renewals of a [lease.Session], which holders use for automatic
// renewal, yield nothing.
func WithRenewals() ObserveOption { return func(o *observation) { o.renewals = true } }

// Observe follows the ownership of key. It yields the current state, then a value whenever the key
// is granted or becomes free. A key that was never granted has epoch 0.
//
// Remaining is 0 if the key is free, and otherwise the time left at the moment of the change. Use
// it for display only.
//
// The sequence ends with the context's error, an [*lease.InvalidError], a
// [*lease.WrongClusterError] or a [*lease.RolledBackError]. During an outage it yields nothing; see
// [WithLogger]. After a long outage it resumes from the current state, and may skip changes.
func (c *Client) Observe(ctx context.Context, key string, options ...ObserveOption) iter.Seq2[lease.Result, error] {
	return func(yield func(lease.Result, error) bool) {
		o := observation{key: key}
		for _, option := range options {
			option(&o)
		}
		if err := protocol.ValidateKey(key); err != nil {
			yield(lease.Result{}, err)
			return
		}

		req := lease.WatchRequest{Key: key, Renewals: o.renewals, Sync: true}
		for u, err := range c.follow(ctx, req, fmt.Sprintf("observe %q", key)) {
			if err != nil {
				yield(lease.Result{}, err)
				return
			}
			for _, result := range o.apply(u) {
				if !yield(result, nil) {
					return
				}
			}
		}
	}
}

// observation is the state of one Observe.
type observation struct {
	key      string
	renewals bool

	listed lease.Record  // from the listing in progress
	last   *lease.Result // the latest value that was yielded, or nil
}

// apply returns the values to yield for one update of the underlying watch.
//
// The watch begins with a listing of the current state, which here is at most one key. u.Reset marks its start,
// and u.Synced its end. Events for the later changes follow.
func (o *observation) apply(u lease.WatchUpdate) (results []lease.Result) {
	notify := func(r lease.Record, now lease.Instant) {
		result := lease.Result{Record: r, Now: now, Remaining: r.RemainingAt(now)}
		if o.isNews(result) {
			o.last = &result
			results = append(results, result)
		}
	}
	if u.Reset {
		o.listed = lease.Record{Key: o.key} // in case the key has no record
	}

	for _, r := range u.Records {
		o.listed = r
	}
	if u.Synced {
		notify(o.listed, u.Now)
	}

	for _, e := range u.Events {
		// The event of a renewal omits the attributes, which do not change within an epoch.
		if e.Kind == lease.Renewed && o.last != nil && o.last.Record.Epoch == e.Record.Epoch {
			e.Record.Attributes = o.last.Record.Attributes
		}
		notify(e.Record, e.At)
	}
	return results
}

// isNews reports whether r differs from the latest value in a way that the caller has asked to see.
func (o *observation) isNews(r lease.Result) bool {
	if o.last == nil {
		return true
	}
	wasHeld := o.last.Remaining > 0
	isHeld := r.Remaining > 0
	if r.Record.Epoch != o.last.Record.Epoch || isHeld != wasHeld {
		return true
	}
	renewed := r.Record.LeaseUntil != o.last.Record.LeaseUntil
	forgotten := r.Record.ForgottenAtEpoch != o.last.Record.ForgottenAtEpoch
	return o.renewals && (renewed || forgotten)
}

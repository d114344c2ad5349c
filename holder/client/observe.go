package client

import (
	"context"
	"fmt"
	"iter"

	"github.com/leasenode/leasenode/lease"
)

// ObserveOption configures [Client.Observe].
type ObserveOption func(*observation)

// WithRenewals makes Observe yield a value for each renewal and forget, too. Remaining is then
// as of the last renewal.
func WithRenewals() ObserveOption { return func(o *observation) { o.renewals = true } }

// Observe yields who owns key: first the current state, then one value for each change of the
// owner, of the epoch, or of whether the key is held. A key that was never granted has epoch 0.
//
// Remaining is 0 if the key is free. Otherwise it is what was left at the moment of the change,
// on the cluster clock. It is for display, and never a right to act.
//
// The sequence ends when ctx does, with ctx's error in its last element, or at once with an
// [*lease.InvalidError], [*lease.WrongClusterError] or [*lease.RolledBackError].
// While no node answers it yields nothing, as while nothing changes: use
// [WithLogger] to learn of an outage. After a long outage it continues with the current state,
// and may have missed changes.
func (c *Client) Observe(ctx context.Context, key string, options ...ObserveOption) iter.Seq2[lease.Result, error] {
	return func(yield func(lease.Result, error) bool) {
		o := observation{key: key}
		for _, option := range options {
			option(&o)
		}
		if err := lease.ValidateKey(key); err != nil {
			yield(lease.Result{}, err)
			return
		}
		for u, err := range c.follow(ctx, lease.WatchRequest{Key: key, Renewals: o.renewals, Sync: true}, fmt.Sprintf("observe %q", key)) {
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

	listed lease.Record // from the listing in progress
	last   *lease.Result
}

// apply returns the values to yield for an update.
func (o *observation) apply(u lease.WatchUpdate) (results []lease.Result) {
	notify := func(r lease.Record, now lease.Instant) {
		result := lease.Result{Record: r, Now: now, Remaining: r.RemainingAt(now)}
		if o.last == nil || o.renewals && result.Record.LeaseUntil != o.last.Record.LeaseUntil || o.renewals && result.Record.ForgottenAtEpoch != o.last.Record.ForgottenAtEpoch ||
			result.Record.Epoch != o.last.Record.Epoch || (result.Remaining > 0) != (o.last.Remaining > 0) {
			o.last = &result
			results = append(results, result)
		}
	}
	if u.Reset {
		o.listed = lease.Record{Key: o.key}
	}
	for _, r := range u.Records {
		o.listed = r
	}
	if u.Synced {
		notify(o.listed, u.Now)
	}
	for _, e := range u.Events {
		if e.Kind == lease.Renewed && o.last != nil && o.last.Record.Epoch == e.Record.Epoch {
			e.Record.Attributes = o.last.Record.Attributes
		}
		notify(e.Record, e.At)
	}
	return results
}

package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// A waiting acquire backs off for a random time in this range while the cluster is unavailable, so
// that waiters do not retry in lockstep.
const (
	minRetryBackoff = 250 * time.Millisecond
	maxRetryBackoff = time.Second
)

const defaultTTL = 10 * time.Second

func (a *app) acquireCommand() *cobra.Command {
	call := acquireCall{app: a}
	attrs := attributes{}
	cmd := &cobra.Command{
		Use:   "acquire KEY",
		Short: "Acquire a lease on a key",
		Long: `Acquire a lease on a key and print its epoch (fencing token). Pass the epoch to renew,
to release, and to the resource that you write to, which should reject lower epochs.

If the key is held, even by the same owner, the exit code is 3. Use --wait to join the
key's FIFO wait queue instead.

If the outcome is unknown (exit code 5), the lease may have been granted. Retry with the
--request-id from the error message to recover it. Keep the ID secret: anyone who knows
it can claim the grant.`,
		Example: `  leasenode acquire orders/7 --owner worker-1
  leasenode acquire orders/7 --owner worker-2 --ttl 1m --wait 30s
  leasenode acquire orders/7 --owner worker-1 --attr addr=10.0.0.5:8080 --attr version=3`,
		Args: oneKey,
	}

	flags := cmd.Flags()
	flags.StringVar(&call.req.Owner, "owner", "", "owner name")
	flags.DurationVar(&call.req.TTL, "ttl", defaultTTL, "lease duration, 100ms to 24h")
	flags.DurationVar(&call.wait, "wait", 0, "how long to wait if the key is held")
	flags.Var(attrs, "attr", "attribute to attach to the lease (repeatable)")
	flags.StringVar(&call.req.RequestID, "request-id", "", "request ID of the attempt to retry")
	markRequired(cmd, "owner")

	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		call.req.Key = args[0]
		call.req.Attributes = attrs
		return call.run(ctx)
	})
	return cmd
}

// markRequired marks flags as required, and says so in their help.
func markRequired(cmd *cobra.Command, names ...string) {
	for _, name := range names {
		if err := cmd.MarkFlagRequired(name); err != nil {
			panic(err) // a bug: the flag is not defined
		}
		cmd.Flags().Lookup(name).Usage += " (required)"
	}
}

// acquireCall is one run of the acquire command.
//
// If the response to an acquire is lost, the client cannot tell whether it was granted the key. So each request
// has a request ID, which the cluster stores with the grant. A retry with the same ID gets that grant again, or
// LOST if the lease has ended in the meantime.
type acquireCall struct {
	app  *app
	req  lease.AcquireRequest
	wait time.Duration

	generatedID bool // the request ID was generated, not passed as a flag
}

// run validates the flags, acquires the key, and prints the grant.
func (q *acquireCall) run(ctx context.Context) error {
	if q.wait < 0 {
		return usagef("--wait must not be negative, got %v", q.wait)
	}
	if err := protocol.MutationOf(q.req).Validate(); err != nil {
		return err
	}
	if q.req.RequestID == "" {
		q.req.RequestID = rand.Text()
		q.generatedID = true
	}
	return q.app.withCluster(func(c clusterClient) error {
		if q.wait > 0 {
			report := func(format string, args ...any) { q.app.notice("leasenode: "+format, args...) }
			// Wrap the client, so that the user is told if the cluster stops responding during the wait.
			waiter := q.app.newWaitingClient(c, q.req.Key, report)
			defer waiter.outage.stop()
			c = waiter
		}
		result, err := q.acquire(ctx, c)
		if err != nil {
			return q.explain(ctx, err)
		}
		return q.app.show(recordOf(result.Record, result.Remaining), func(w io.Writer) {
			q.app.printGrant(w, result, q.req.TTL)
		})
	})
}

// explain adds to the error of an acquire what the user can do next.
func (q *acquireCall) explain(ctx context.Context, err error) error {
	if errors.Is(err, lease.ErrOutcomeUnknown) {
		if q.wait > 0 && ctx.Err() != nil {
			err = &interruptedError{key: q.req.Key, cause: context.Cause(ctx), err: err}
		}
		return &attemptError{requestID: q.req.RequestID, err: err}
	}

	held, isHeld := errors.AsType[*lease.HeldError](err)
	if isHeld && held.Record.Owner == q.req.Owner && !held.Record.Evicted {
		r := held.Record
		renew := q.app.suggest("renew", r, "--ttl", exactDuration(q.req.TTL))
		text := fmt.Sprintf("%q is already held by %q at epoch %d; if that lease is yours, extend it with %s",
			r.Key, r.Owner, r.Epoch, renew)
		return &rejectionError{text, err}
	}
	if lease.CodeOf(err) == lease.CodeHeld && q.wait == 0 {
		return fmt.Errorf("%w (see --wait)", err)
	}
	return err
}

// interruptedError reports that the user interrupted the wait. The key may have been granted at the
// same moment.
type interruptedError struct {
	key   string
	cause error
	err   error
}

func (e *interruptedError) Error() string {
	return fmt.Sprintf("%v while waiting for %q; the lease may have been granted", e.cause, e.key)
}

func (e *interruptedError) Unwrap() error { return e.err }

// acquire retries until the key is granted, --wait expires or the error is permanent. Attempts
// share a request ID, so a retry recovers a grant whose response was lost.
func (q *acquireCall) acquire(ctx context.Context, c clusterClient) (lease.Result, error) {
	deadline := time.Now().Add(q.wait)
	q.req.OnAttempt = protocol.WaitObserver(func(held lease.HeldError) {
		q.app.notice("waiting: %q is %s", held.Record.Key, queuePosition(held))
	})
	var err error
	for {
		result, attemptErr := q.attempt(ctx, c, time.Until(deadline))
		// If an earlier attempt may have been granted, and this one does not settle that, the outcome stays
		// unknown.
		err = protocol.KeepUnknown(err, attemptErr)
		if err == nil {
			return result, nil
		}
		if ctx.Err() != nil || !time.Now().Before(deadline) {
			return result, err
		}
		if !q.canRetry(attemptErr) {
			return result, err
		}
		if lease.CodeOf(attemptErr) == lease.CodeLost {
			// A previous attempt was granted, but the response was lost and the lease has ended. Its
			// request ID cannot be reused.
			q.req.RequestID = rand.Text()
		}

		select {
		case <-ctx.Done():
			return result, err
		case <-time.After(min(retryBackoff(err), time.Until(deadline))):
		}
	}
}

// attempt sends one request, which waits for at most left or [lease.MaxWait].
func (q *acquireCall) attempt(ctx context.Context, c clusterClient, left time.Duration) (lease.Result, error) {
	req := q.req
	req.Wait = min(max(left, 0), lease.MaxWait)
	ctx, cancel := q.app.withTimeoutPlus(ctx, req.Wait)
	defer cancel()
	result, err := c.Acquire(ctx, req)
	return result, asUnknownOutcome(err)
}

// canRetry reports whether a retry after err can succeed.
func (q *acquireCall) canRetry(err error) bool {
	switch code := lease.CodeOf(err); {
	case code == lease.CodeHeld:
		return true
	case code == lease.CodeLost && q.generatedID:
		return true // with a new request ID
	default:
		return isUnavailable(err)
	}
}

// retryBackoff returns the delay after an attempt that failed with err. An attempt that already
// waited in the queue needs none.
func retryBackoff(err error) time.Duration {
	if lease.CodeOf(err) == lease.CodeHeld {
		return 0
	}
	return minRetryBackoff + mathrand.N(maxRetryBackoff-minRetryBackoff)
}

// printGrant prints a grant, with the commands that its owner needs next.
func (a *app) printGrant(w io.Writer, result lease.Result, ttl time.Duration) {
	r := result.Record
	fmt.Fprintf(w, "acquired %s: epoch %d, %s left\n\n", quote.Cell(r.Key), r.Epoch, roundedDuration(result.Remaining))
	fmt.Fprintf(w, "  to renew:   %s\n", a.suggest("renew", r, "--ttl", exactDuration(ttl)))
	fmt.Fprintf(w, "  to release: %s\n", a.suggest("release", r, "--"+stoppedFlag))
}

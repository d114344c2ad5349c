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
	"github.com/leasenode/leasenode/lease"
)

// After an attempt that the cluster could not answer, a waiting acquire pauses for a random
// time between these, so that not all waiters retry at once.
const (
	minRetryPause = 250 * time.Millisecond
	maxRetryPause = time.Second
)

const defaultTTL = 10 * time.Second

func (a *app) acquireCommand() *cobra.Command {
	call := acquireCall{app: a}
	attrs := attributes{}
	cmd := &cobra.Command{
		Use:   "acquire KEY",
		Short: "Acquire the lease of a key",
		Long: `Acquire the lease of a key and print its epoch.

The lease is granted if the key has no lease: it was never granted, was released, or
has expired. While the key is held, by you too, the exit code is 3. With --wait, the
command waits in line (FIFO) for up to that time, and prints the holder on standard
error. Renew and release need the epoch, and the resource that you write to should
refuse a lower one. Use "renew" before the lease expires to extend it.

If no answer arrives (exit code 5), you may be the owner without knowing it. The message
then has a request id: repeat the command with --request-id to get the same grant, if
there was one. Keep the id secret: whoever has it can take the grant.`,
		Example: `  leasenode acquire orders/7 --owner worker-1
  leasenode acquire orders/7 --owner worker-2 --ttl 1m --wait 30s
  leasenode acquire orders/7 --owner worker-1 --attr addr=10.0.0.5:8080 --attr version=3`,
		Args: oneKey,
	}
	flags := cmd.Flags()
	flags.StringVar(&call.req.Owner, "owner", "", "owner name shown to others")
	flags.DurationVar(&call.req.TTL, "ttl", defaultTTL, "duration of the lease unless renewed: 100ms to 24h")
	flags.DurationVar(&call.wait, "wait", 0, "maximum time to wait in line while the key is held")
	flags.Var(attrs, "attr", "something to tell about the owner; can be repeated")
	flags.StringVar(&call.req.RequestID, "request-id", "", "id of an earlier attempt, to get the same grant")
	required(cmd, "owner")
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		call.req.Key, call.req.Attributes = args[0], attrs
		return call.run(ctx)
	})
	return cmd
}

// required marks flags that the command needs.
func required(cmd *cobra.Command, names ...string) {
	for _, name := range names {
		if err := cmd.MarkFlagRequired(name); err != nil {
			panic(err) // a bug: the flag is not defined
		}
	}
}

// acquireCall is one run of the acquire command.
type acquireCall struct {
	app  *app
	req  lease.AcquireRequest
	wait time.Duration

	ownID bool // the request id was not given
}

func (q *acquireCall) run(ctx context.Context) error {
	if q.wait < 0 {
		return usagef("--wait is %v: it cannot be negative", q.wait)
	}
	if err := q.req.Mutation().Validate(); err != nil {
		return err
	}
	if q.req.RequestID == "" {
		q.req.RequestID, q.ownID = rand.Text(), true
	}
	return q.app.withCluster(func(c clusterClient) error {
		if q.wait > 0 {
			waiter := q.app.newWaitingClient(c, q.req.Key, func(format string, args ...any) { q.app.notice("leasenode: "+format, args...) })
			defer waiter.outage.stop()
			c = waiter
		}
		result, err := q.acquire(ctx, c)
		if errors.Is(err, lease.ErrOutcomeUnknown) {
			if q.wait > 0 && ctx.Err() != nil {
				err = &interruptedError{key: q.req.Key, cause: context.Cause(ctx), err: err}
			}
			return &attemptError{requestID: q.req.RequestID, err: err}
		}
		if lease.CodeOf(err) == lease.CodeHeld && q.wait == 0 {
			return fmt.Errorf("%w (--wait 1m waits for a minute)", err)
		}
		if err != nil {
			return err
		}
		return q.app.show(recordOf(result.Record, result.Remaining), func(w io.Writer) { q.app.printGrant(w, result, q.req.TTL) })
	})
}

// interruptedError says that the user has ended the wait. That leaves the queue, but the key
// may just have been granted.
type interruptedError struct {
	key   string
	cause error
	err   error
}

func (e *interruptedError) Error() string {
	return fmt.Sprintf("%v while waiting for %q, which may have been granted at that moment", e.cause, e.key)
}

func (e *interruptedError) Unwrap() error { return e.err }

// acquire retries until the key is granted, --wait is over, or a retry is useless. All attempts
// have one request id: if an earlier one was granted, a later one gets the same grant.
func (q *acquireCall) acquire(ctx context.Context, c clusterClient) (lease.Result, error) {
	end := time.Now().Add(q.wait)
	q.req.OnAttempt = lease.WaitObserver(func(held lease.HeldError) {
		q.app.notice("waiting: %q is %s", held.Record.Key, queuePosition(held))
	})
	var err error
	for {
		result, latest := q.try(ctx, c, time.Until(end))
		err = lease.KeepUnknown(err, latest)
		if err == nil || ctx.Err() != nil || !time.Now().Before(end) || !q.canRetry(latest) {
			return result, err
		}
		select {
		case <-ctx.Done():
			return result, err
		case <-time.After(min(retryPause(err), time.Until(end))):
		}
	}
}

// try makes one attempt. It waits in line for at most left, and as long as one call can.
func (q *acquireCall) try(ctx context.Context, c clusterClient, left time.Duration) (lease.Result, error) {
	req := q.req
	req.Wait = min(max(left, 0), lease.MaxWait)
	ctx, cancel := q.app.within(ctx, req.Wait)
	defer cancel()
	result, err := c.Acquire(ctx, req)
	return result, asUnknownOutcome(err)
}

// canRetry reports whether a retry after err can succeed.
func (q *acquireCall) canRetry(err error) bool {
	switch code := lease.CodeOf(err); {
	case code == lease.CodeHeld:
		return true
	case code == lease.CodeLost && q.ownID:
		// An earlier attempt was granted, its answer was lost, and the lease has ended. Its
		// request id cannot be granted again.
		q.req.RequestID = rand.Text()
		return true
	default:
		return isUnanswered(err)
	}
}

// retryPause returns how long to wait after an attempt that ended with err: not at all if it
// has waited in line.
func retryPause(err error) time.Duration {
	if lease.CodeOf(err) == lease.CodeHeld {
		return 0
	}
	return minRetryPause + mathrand.N(maxRetryPause-minRetryPause)
}

// printGrant prints a grant, with the commands that its owner needs next.
func (a *app) printGrant(w io.Writer, result lease.Result, ttl time.Duration) {
	r := result.Record
	fmt.Fprintf(w, "acquired %s: epoch %d, %s left\n\n", quote.Cell(r.Key), r.Epoch, length(result.Remaining))
	fmt.Fprintf(w, "  renew it    %s\n", a.suggest("renew", r, "--ttl", brief(ttl)))
	fmt.Fprintf(w, "  release it  %s\n", a.suggest("release", r, "--"+stoppedFlag))
}

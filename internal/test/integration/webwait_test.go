package integration_test

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// webPoll is what became of one request of a wait.
type webPoll struct {
	result lease.Result
	err    error
}

// wait acquires with a row of requests that stay in line, each sent before the one before is over.
func (s webStore) wait(ctx context.Context, r lease.AcquireRequest) (lease.Result, error) {
	if err := r.Validate(); err != nil {
		return lease.Result{}, err
	}
	if r.RequestID == "" {
		r.RequestID = rand.Text()
	}
	clock := r.Clock
	if clock == nil {
		clock = lease.NewSystemClock()
	}
	polls, stop := context.WithCancel(ctx)
	defer stop()
	began, results, inFlight := time.Now(), make(chan webPoll), 0
	next := time.NewTimer(0)
	defer next.Stop()
	var held *lease.HeldError
	first, last := true, false
	for !last || inFlight > 0 {
		select {
		case <-ctx.Done():
			return lease.Result{}, context.Cause(ctx)
		case <-next.C:
			left := max(r.Wait-time.Since(began), time.Millisecond)
			length := min(left, lease.MaxPollFor(r.TTL))
			inFlight++
			go s.poll(polls, r, clock, length, time.Since(began), results)
			switch {
			case first:
				// The second request makes the leader respond to the first, so the caller learns who has
				// the key while it still has a request in the queue.
				first = false
				next.Reset(min(40*time.Millisecond, length/2))
			case length < left:
				next.Reset(length / 2)
			default:
				last = true
			}
		case p := <-results:
			inFlight--
			switch {
			case errors.As(p.err, &held):
				if r.OnAttempt != nil {
					r.OnAttempt(p.err)
				}
			case p.err != nil && lease.CodeOf(p.err) != lease.CodeUnavailable:
				return p.result, p.err
			case p.err == nil:
				if r.Clock == nil {
					p.result.Remaining -= clock.Monotonic() - p.result.SentAt
					p.result.SentAt = 0
				}
				return p.result, nil
			}
		}
	}
	if held == nil {
		return lease.Result{}, lease.ErrUnavailable
	}
	return lease.Result{}, held
}

func (s webStore) poll(ctx context.Context, r lease.AcquireRequest, clock lease.Clock, length, waited time.Duration, results chan<- webPoll) {
	sentAt := clock.Monotonic()
	a, err := s.mutate(ctx, "/v1/acquire", fields{
		"key": r.Key, "owner": r.Owner, "ttl_ms": r.TTL.Milliseconds(), "request_id": r.RequestID, "attributes": r.Attributes,
		"wait_ms": length.Milliseconds(), "waited_ms": (r.Waited + waited).Milliseconds(),
	})
	a.SentAt = sentAt
	select {
	case results <- webPoll{a, err}:
	case <-ctx.Done(): // the wait is over
	}
}

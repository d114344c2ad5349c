package node_test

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
	length := min(50*time.Millisecond, lease.MaxPollFor(r.TTL)) // soon answered: who has the key?
	var held *lease.HeldError
	for {
		left := (r.Wait - time.Since(began)).Truncate(time.Millisecond)
		select {
		case <-ctx.Done():
			return lease.Result{}, context.Cause(ctx)
		case <-next.C:
			if length = min(length, left); length <= 0 {
				continue
			}
			inFlight++
			go s.poll(polls, r, clock, length, time.Since(began), results)
			next.Reset(length * 3 / 4)
			length = lease.MaxPollFor(r.TTL)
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
			if inFlight == 0 && left <= 0 && held != nil {
				return lease.Result{}, held
			}
		}
	}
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

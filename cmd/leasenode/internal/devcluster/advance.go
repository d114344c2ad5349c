package devcluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// AdvanceTimeout is enough for [Advance] and [AdvanceTo].
const AdvanceTimeout = advanceTimeout + 5*time.Second

// clockMove moves the test clock to an instant, in ms; 0 leaves it where it is.
type clockMove struct {
	To int64 `json:"to,omitempty"`
}

// AdvanceError says that the test clock may not have been moved yet. Repeat the call with
// [AdvanceTo] and To: a repetition of [Advance] can move the clock twice.
type AdvanceError struct {
	To  lease.Instant
	err error
}

func (e *AdvanceError) Error() string {
	return fmt.Sprintf("the clock may not be at %d ms yet: %v", e.To.Millis(), e.err)
}

func (e *AdvanceError) Unwrap() error { return e.err }

// Code implements the interface of [lease.CodeOf].
func (e *AdvanceError) Code() lease.Code { return lease.CodeOutcomeUnknown }

// Advance has the [Run] whose folder is dir, in another process, move the test clock of its nodes by
// whole milliseconds, and returns where the clock is. From then on, every decision is made at that
// time or later. An [*AdvanceError] says that this is not certain.
func Advance(ctx context.Context, dir string, by, timeout time.Duration) (lease.Instant, error) {
	if by < 0 || by > MaxAdvance || by%time.Millisecond != 0 {
		return 0, &lease.InvalidError{Field: "duration", Problem: fmt.Sprintf("%v is out of bounds", by), Limit: fmt.Sprintf("a whole number of milliseconds, from 0 to %v: time does not go back", MaxAdvance)}
	}
	now, err := AdvanceTo(ctx, dir, 0, timeout)
	if err != nil || by == 0 {
		return now, err
	}
	return AdvanceTo(ctx, dir, now.Add(by), timeout) // absolute: a request that is late moves nothing twice
}

// AdvanceTo is [Advance] to an instant. It can be repeated; an instant that has passed changes
// nothing.
func AdvanceTo(ctx context.Context, dir string, to lease.Instant, timeout time.Duration) (lease.Instant, error) {
	reply, err := ask(ctx, dir, controlRequest{Move: &clockMove{To: to.Millis()}}, timeout)
	if _, unanswered := errors.AsType[*UnavailableError](err); unanswered && to > 0 {
		return 0, &AdvanceError{To: to, err: err}
	}
	if err != nil {
		return 0, err
	}
	target := lease.InstantFromMillis(reply.Target)
	if _, err := ask(ctx, dir, controlRequest{Await: reply.Target}, timeout); err != nil {
		return 0, &AdvanceError{To: target, err: err}
	}
	return target, nil
}

// moveClock serves a request for the test clock.
func (c *cluster) moveClock(ctx context.Context, request controlRequest) controlReply {
	if c.clock == nil {
		return controlReply{Error: fmt.Sprintf("the cluster in %s has no test clock: start it with --test-clock", c.cfg.Plan.Dir)}
	}
	if request.Move != nil {
		target, err := c.clock.advance(lease.InstantFromMillis(request.Move.To))
		if err != nil {
			return controlReply{Error: err.Error()}
		}
		return controlReply{Target: target.Millis()}
	}
	if err := c.clock.await(ctx, lease.InstantFromMillis(request.Await)); err != nil {
		return controlReply{Error: err.Error()}
	}
	return controlReply{}
}

// learnClock has the test clock begin where the cluster clock stands.
func (c *cluster) learnClock(ctx context.Context) error {
	if c.clock == nil {
		return nil
	}
	asked, err := c.cfg.Dial(c.endpoints())
	if err != nil {
		return err
	}
	result, err := asked.Get(ctx, lease.GetRequest{Key: "clock"})
	if err := errors.Join(err, asked.Close()); err != nil {
		return fmt.Errorf("read the cluster clock: %w", err)
	}
	_, err = c.clock.advance(result.Now)
	return err
}

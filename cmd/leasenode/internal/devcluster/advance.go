package devcluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file implements "leasenode dev advance", for a cluster whose clock moves only on request (--test-clock).
//
// Advance and AdvanceTo run in that command's process. They use sendControl to reach the process that runs the
// cluster, where moveClock responds. AdvanceTo sends two requests:
//
//  1. Move sets the "target", the time that all nodes are to reach. It returns the target that is now in effect.
//  2. Await waits until the nodes have reached it.

// AdvanceTimeout is a suitable timeout for [Advance] and [AdvanceTo]. It exceeds the time that the nodes get.
const AdvanceTimeout = advanceTimeout + 5*time.Second

// readOnly is a time that is never ahead of the clock. Advancing to it just returns the current time.
const readOnly lease.Instant = 0

// clockMove sets the target to a time in ms. The clock never moves back, so a past time only reads it.
type clockMove struct {
	To int64 `json:"to,omitempty"`
}

// AdvanceError reports that the test clock may not have advanced. Retry with [AdvanceTo] and To;
// retrying [Advance] could advance it twice.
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

// Advance moves the test clock of the cluster running in dir forward by a whole number of
// milliseconds, and returns the new time. All later operations observe at least that time. It
// returns an [*AdvanceError] if the outcome is unknown.
func Advance(ctx context.Context, dir string, by, timeout time.Duration) (lease.Instant, error) {
	if by < 0 || by > MaxAdvance || by%time.Millisecond != 0 {
		return 0, &lease.InvalidError{
			Field:   "duration",
			Problem: fmt.Sprintf("%v is out of range", by),
			Limit:   fmt.Sprintf("a whole number of milliseconds from 0 to %v", MaxAdvance),
		}
	}

	// Read the clock, and then advance to an absolute time, so that a delayed request cannot advance it twice.
	now, err := AdvanceTo(ctx, dir, readOnly, timeout)
	if advanceErr, ok := errors.AsType[*AdvanceError](err); ok {
		// The clock was read, but the nodes have not confirmed that time, so To is only the starting point. The caller
		// retries with AdvanceTo(To), so add the requested advance.
		advanceErr.To = advanceErr.To.Add(by)
	}
	if err != nil {
		return now, err
	}
	if by == 0 {
		return now, nil
	}
	return AdvanceTo(ctx, dir, now.Add(by), timeout)
}

// AdvanceTo is like [Advance] but takes an absolute time. It is idempotent and ignores past
// instants.
func AdvanceTo(ctx context.Context, dir string, to lease.Instant, timeout time.Duration) (lease.Instant, error) {
	reply, err := sendControl(ctx, dir, controlRequest{Move: &clockMove{To: to.Millis()}}, timeout)
	_, unavailable := errors.AsType[*UnavailableError](err)
	mayHaveMoved := unavailable && to > readOnly
	if mayHaveMoved {
		return 0, &AdvanceError{To: to, err: err}
	}
	if err != nil {
		return 0, err
	}
	target := protocol.InstantFromMillis(reply.Target)
	if _, err := sendControl(ctx, dir, controlRequest{Await: reply.Target}, timeout); err != nil {
		return 0, &AdvanceError{To: target, err: err}
	}
	return target, nil
}

// moveClock serves a request for the test clock.
func (c *cluster) moveClock(ctx context.Context, request controlRequest) controlReply {
	if c.clock == nil {
		return controlReply{
			Error: fmt.Sprintf("the cluster in %s has no test clock: start it with --test-clock", c.cfg.Plan.Dir),
		}
	}
	if request.Move != nil {
		target, err := c.clock.advance(protocol.InstantFromMillis(request.Move.To))
		if err != nil {
			return controlReply{Error: err.Error()}
		}
		return controlReply{Target: target.Millis()}
	}
	if err := c.clock.await(ctx, protocol.InstantFromMillis(request.Await)); err != nil {
		return controlReply{Error: err.Error()}
	}
	return controlReply{}
}

// initClock starts the test clock at the current cluster time.
func (c *cluster) initClock(ctx context.Context) error {
	if c.clock == nil {
		return nil
	}
	conn, err := c.cfg.Dial(c.endpoints())
	if err != nil {
		return err
	}
	// Any key will do: every response has the cluster time.
	result, err := conn.Get(ctx, lease.GetRequest{Key: "clock"})
	if err := errors.Join(err, conn.Close()); err != nil {
		return fmt.Errorf("read the cluster clock: %w", err)
	}
	_, err = c.clock.advance(result.Now)
	return err
}

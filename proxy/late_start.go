package proxy

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/holder"
)

// lateStart is a start callback that waits for the tenant's first request. The application must get the original of a
// hashed key, and only a request has that: a replica that takes a tenant from a peer learns just the hash.
type lateStart struct {
	original chan string   // has room for that of one request
	done     chan struct{} // closed when the callback has ended
	err      error         // its result; set before done is closed
}

func newLateStart() *lateStart {
	return &lateStart{original: make(chan string, 1), done: make(chan struct{})}
}

func (s *lateStart) ended() bool {
	select {
	case <-s.done:
		return true
	default:
		return false
	}
}

// startedInApp reports whether the application has t, which has passed the Start hook.
func (t *tenant) startedInApp() bool { return t.late == nil || (t.late.ended() && t.late.err == nil) }

// startLate sends a late start callback, if t needs one and gets a request before ctx ends. It is part of the Work hook,
// so the key does not stop meanwhile.
func (inst *instance) startLate(ctx context.Context, l *holder.Lease, t *tenant) error {
	if t.late == nil {
		return nil
	}
	select {
	case original := <-t.late.original:
		started := inst.keepForStart(ctx, l)
		defer started()
		t.header.Set(keyHeader, original)
		t.late.err = inst.startInApp(ctx, l, t)
		close(t.late.done)
		return t.late.err
	case <-ctx.Done():
		return nil
	}
}

// keepForStart keeps a key in use until started is called, and then for as long again, unless ctx ends. Otherwise a
// provisional key would stop when its client gives up on a slow start, and each retry would have to wait for another.
func (inst *instance) keepForStart(ctx context.Context, l *holder.Lease) (started func()) {
	route, local := inst.replica.Local(l.Key())
	if !local {
		return func() {}
	}
	route.Stream() // so that a move does not wait for it
	began := inst.now()
	return func() {
		kept, cancel := context.WithTimeout(ctx, inst.now()-began)
		context.AfterFunc(kept, func() {
			cancel()
			route.Done()
		})
	}
}

// awaitStart returns nil when the application has started t, whose key is original. t.header is final from then on.
func (inst *instance) awaitStart(ctx context.Context, t *tenant, original string) error {
	if t.startedInApp() {
		return nil
	}
	select {
	case t.late.original <- original:
	default:
	}
	ctx, cancel := context.WithTimeout(ctx, inst.routeTimeout())
	defer cancel()
	await(ctx, t.late.done)
	if t.late.ended() { // a failure also ends ctx, but says more
		return t.late.err
	}
	return fmt.Errorf("wait for the start callback: %w", context.Cause(ctx))
}

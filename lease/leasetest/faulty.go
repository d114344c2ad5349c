package leasetest

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"
	"time"

	"github.com/leasenode/leasenode/lease"
)

var _ lease.Store = (*Faulty)(nil)

// Method names a method of [lease.Store].
type Method string

// The methods of [lease.Store].
const (
	Acquire      Method = "Acquire"
	Renew        Method = "Renew"
	BatchRenew   Method = "BatchRenew"
	OpenSession  Method = "OpenSession"
	RenewSession Method = "RenewSession"
	Release      Method = "Release"
	BatchRelease Method = "BatchRelease"
	Forget       Method = "Forget"
	Get          Method = "Get"
	List         Method = "List"
	History      Method = "History"
)

// Fault describes how a call fails. The zero value injects nothing.
type Fault struct {
	// DelayBefore delays the request. If the context is done first, the call has no effect and
	// returns [lease.ErrUnavailable].
	DelayBefore time.Duration
	// Err is returned instead of calling the inner store.
	Err error
	// DelayAfter delays the response. If the context is done first, the response is lost.
	DelayAfter time.Duration
	// LoseResponse calls the inner store and discards its response. A mutation then returns
	// [lease.ErrOutcomeUnknown], and a read [lease.ErrUnavailable].
	LoseResponse bool
}

// Faulty wraps a [lease.Store] and injects network faults. It is safe for concurrent use. Create
// one with [NewFaulty].
//
// A holder renews most leases through its session, so a fault for [Renew] or [BatchRenew] also
// applies to [RenewSession], unless that has a fault of its own.
//
// Delays respect the context, and use package time instead of the inner store's clock.
type Faulty struct {
	inner lease.Store

	mu            sync.Mutex
	outage        outage
	outageChanged chan struct{}      // closed and replaced by setOutage
	next          map[Method][]Fault // queued by FailNext
	standing      map[Method]Fault   // set by FailAll
	calls         map[Method]int
	inFlight      int
	peak          int // the highest inFlight
	afterAcquire  func(lease.Result)
}

// NewFaulty wraps inner, initially without faults.
func NewFaulty(inner lease.Store) *Faulty {
	return &Faulty{inner: inner, next: map[Method][]Fault{}, standing: map[Method]Fault{}, calls: map[Method]int{}}
}

// outage is a fault that affects all calls.
type outage uint8

const (
	noOutage    outage = iota
	partitioned        // calls fail immediately
	hanging            // calls block
)

// Partition simulates a closed port: until [Faulty.Heal], calls return [lease.ErrUnavailable]
// without reaching the inner store. A call that has already reached it loses its response.
func (f *Faulty) Partition() { f.setOutage(partitioned) }

// Hang simulates a network that drops all packets: requests and responses block until
// [Faulty.Heal]. If the context is done first, a mutation returns [lease.ErrOutcomeUnknown], and a
// read [lease.ErrUnavailable].
func (f *Faulty) Hang() { f.setOutage(hanging) }

// Heal ends the outage.
func (f *Faulty) Heal() { f.setOutage(noOutage) }

func (f *Faulty) setOutage(o outage) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.outageChanged != nil {
		close(f.outageChanged)
	}
	f.outage = o
	f.outageChanged = make(chan struct{})
}

// FailNext queues a fault for one call of method. Queued faults apply in order, and take precedence
// over [Faulty.FailAll].
func (f *Faulty) FailNext(method Method, fault Fault) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.next[method] = append(f.next[method], fault)
}

// FailAll injects fault into all later calls of method. Pass the zero Fault to stop.
func (f *Faulty) FailAll(method Method, fault Fault) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.standing[method] = fault
}

// AfterAcquire sets a hook that receives each grant of the inner store before the caller does; nil
// removes it. The hook runs on the caller's goroutine, possibly concurrently, and may use f.
func (f *Faulty) AfterAcquire(hook func(lease.Result)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.afterAcquire = hook
}

// Calls returns how often method was called, failures and rejections included.
func (f *Faulty) Calls(method Method) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.calls[method]
}

// MaxInFlight returns the highest number of concurrent calls so far, across all methods.
func (f *Faulty) MaxInFlight() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.peak
}

// begin counts a call and returns its fault.
func (f *Faulty) begin(method Method) Fault {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls[method]++
	f.inFlight++
	f.peak = max(f.peak, f.inFlight)
	// The first of these methods that has a fault supplies it.
	sources := []Method{method}
	if method == RenewSession {
		sources = append(sources, BatchRenew, Renew)
	}

	for _, source := range sources {
		if queue := f.next[source]; len(queue) > 0 {
			f.next[source] = queue[1:]
			return queue[0]
		}
		if fault := f.standing[source]; fault != (Fault{}) {
			return fault
		}
	}
	return Fault{}
}

func (f *Faulty) end() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.inFlight--
}

func (f *Faulty) presentOutage() (outage, chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.outage, f.outageChanged
}

// inject runs call with the faults that apply to method. Both the request and the response cross the simulated
// network, so each can be delayed or hit by an outage.
func inject[T any](ctx context.Context, f *Faulty, method Method, call func(context.Context) (T, error)) (T, error) {
	var none T
	fault := f.begin(method)
	defer f.end()
	// A real client cannot tell whether a request that hung has arrived, so that counts as a lost response.
	if err := f.crossNetwork(ctx, fault.DelayBefore); errors.Is(err, errHung) {
		return none, fmt.Errorf("%s got no response: %w: %w", method, lossOf(method), err)
	} else if err != nil {
		return none, fmt.Errorf("%s was not sent: %w: %w", method, lease.ErrUnavailable, err)
	}
	if fault.Err != nil {
		return none, fault.Err
	}

	result, err := call(ctx)
	if err := f.crossNetwork(ctx, fault.DelayAfter); err != nil {
		return none, fmt.Errorf("%s got no response: %w: %w", method, lossOf(method), err)
	}
	if fault.LoseResponse {
		return none, fmt.Errorf("%s got no response: %w: %w", method, lossOf(method), errResponseLost)
	}
	return result, err
}

// lossOf returns the error for a lost response.
func lossOf(method Method) error {
	switch method {
	case Get, List, History:
		return lease.ErrUnavailable
	default:
		return lease.ErrOutcomeUnknown
	}
}

// crossNetwork simulates the trip of one message. It sleeps for d. It then fails if the store is partitioned, and
// blocks for as long as the store hangs.
func (f *Faulty) crossNetwork(ctx context.Context, d time.Duration) error {
	if d > 0 {
		timer := time.NewTimer(d)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	for {
		outage, outageChanged := f.presentOutage()
		switch outage {
		case noOutage:
			return nil
		case partitioned:
			return errPartitioned
		}
		select {
		case <-outageChanged:
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", errHung, context.Cause(ctx))
		}
	}
}

var (
	errPartitioned  = errors.New("injected outage")
	errHung         = errors.New("injected hang")
	errResponseLost = errors.New("injected response loss")
)

// Acquire implements [lease.Store].
func (f *Faulty) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	return inject(ctx, f, Acquire, func(ctx context.Context) (lease.Result, error) {
		result, err := f.inner.Acquire(ctx, req)
		if err == nil {
			f.runHook(result)
		}
		return result, err
	})
}

func (f *Faulty) runHook(result lease.Result) {
	f.mu.Lock()
	hook := f.afterAcquire
	f.mu.Unlock()
	if hook != nil {
		hook(result)
	}
}

// Renew implements [lease.Store].
func (f *Faulty) Renew(ctx context.Context, req lease.RenewRequest) (lease.Result, error) {
	return inject(ctx, f, Renew, func(ctx context.Context) (lease.Result, error) { return f.inner.Renew(ctx, req) })
}

// BatchRenew implements [lease.Store].
func (f *Faulty) BatchRenew(ctx context.Context, reqs []lease.RenewRequest) ([]lease.Outcome, error) {
	return inject(ctx, f, BatchRenew, func(ctx context.Context) ([]lease.Outcome, error) {
		return f.inner.BatchRenew(ctx, reqs)
	})
}

// OpenSession implements [lease.Store].
func (f *Faulty) OpenSession(ctx context.Context, req lease.OpenSessionRequest) (lease.SessionResult, error) {
	return inject(ctx, f, OpenSession, func(ctx context.Context) (lease.SessionResult, error) {
		return f.inner.OpenSession(ctx, req)
	})
}

// RenewSession implements [lease.Store].
func (f *Faulty) RenewSession(ctx context.Context, req lease.RenewSessionRequest) (lease.SessionResult, error) {
	return inject(ctx, f, RenewSession, func(ctx context.Context) (lease.SessionResult, error) {
		return f.inner.RenewSession(ctx, req)
	})
}

// Release implements [lease.Store].
func (f *Faulty) Release(ctx context.Context, req lease.ReleaseRequest) (lease.Result, error) {
	return inject(ctx, f, Release, func(ctx context.Context) (lease.Result, error) { return f.inner.Release(ctx, req) })
}

// BatchRelease implements [lease.Store].
func (f *Faulty) BatchRelease(ctx context.Context, reqs []lease.ReleaseRequest) ([]lease.Outcome, error) {
	return inject(ctx, f, BatchRelease, func(ctx context.Context) ([]lease.Outcome, error) {
		return f.inner.BatchRelease(ctx, reqs)
	})
}

// Forget implements [lease.Store].
func (f *Faulty) Forget(ctx context.Context, req lease.ForgetRequest) (lease.Result, error) {
	return inject(ctx, f, Forget, func(ctx context.Context) (lease.Result, error) { return f.inner.Forget(ctx, req) })
}

// Get implements [lease.Store].
func (f *Faulty) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	return inject(ctx, f, Get, func(ctx context.Context) (lease.Result, error) { return f.inner.Get(ctx, req) })
}

// List implements [lease.Store].
func (f *Faulty) List(ctx context.Context, req lease.ListRequest) (lease.ListPage, error) {
	return inject(ctx, f, List, func(ctx context.Context) (lease.ListPage, error) { return f.inner.List(ctx, req) })
}

// History implements [lease.Store].
func (f *Faulty) History(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
	return inject(ctx, f, History, func(ctx context.Context) (lease.HistoryPage, error) {
		return f.inner.History(ctx, req)
	})
}

// Watch implements [lease.Watcher] if the inner store does. An outage delays or ends the watch at its
// next update.
func (f *Faulty) Watch(ctx context.Context, req lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	return func(yield func(lease.WatchUpdate, error) bool) {
		inner, ok := f.inner.(lease.Watcher)
		if !ok {
			yield(lease.WatchUpdate{}, fmt.Errorf("watch: %w", errors.ErrUnsupported))
			return
		}
		for update, err := range inner.Watch(ctx, req) {
			if outage := f.crossNetwork(ctx, 0); outage != nil && err == nil {
				update = lease.WatchUpdate{}
				err = fmt.Errorf("watch: %w: %w", lease.ErrUnavailable, outage)
			}
			if !yield(update, err) || err != nil {
				return
			}
		}
	}
}

package statestoretest

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/statestore"
)

var _ statestore.ObjectStore = (*Faulty)(nil)

// Faulty wraps a [statestore.ObjectStore] and injects faults. It is safe for concurrent use. Create
// one with [NewFaulty].
//
// Faults apply in this order: Partition; SlowPuts; FailNextPut; ConflictNextPut, BeforeNextList or
// FailNextDelete; and, after the inner store was called, LoseNextResponse. Each "Next" fault
// affects one call. A partition does not affect calls in progress.
type Faulty struct {
	inner statestore.ObjectStore

	// mu guards the pending faults below. A pattern selects the names that its fault affects, and is nil if the
	// fault is off.
	mu           sync.Mutex
	partitioned  bool
	slow         *regexp.Regexp
	wait         func(context.Context)
	failPut      *regexp.Regexp
	conflictPut  *regexp.Regexp
	beforeList   func(context.Context)
	failDelete   bool
	loseResponse *regexp.Regexp
	lossErr      error
}

// NewFaulty wraps inner, initially without faults.
func NewFaulty(inner statestore.ObjectStore) *Faulty { return &Faulty{inner: inner} }

// Partition begins an outage: every call fails with [statestore.ErrUnavailable] until [Faulty.Heal].
func (f *Faulty) Partition() { f.set(func() { f.partitioned = true }) }

// Heal ends the outage.
func (f *Faulty) Heal() { f.set(func() { f.partitioned = false }) }

// SlowPuts makes every put with a matching name call wait first. wait can block until the test
// releases it, or come from [Delay]. If the context is done by then, the put stores nothing and
// returns [statestore.ErrOutcomeUnknown]. SlowPuts(nil, nil) removes the fault.
func (f *Faulty) SlowPuts(match *regexp.Regexp, wait func(context.Context)) {
	f.set(func() {
		f.slow = match
		f.wait = wait
	})
}

// Delay returns a function for [Faulty.SlowPuts] that sleeps for d or until the context is done.
func Delay(d time.Duration) func(context.Context) {
	return func(ctx context.Context) {
		timer := time.NewTimer(d)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-ctx.Done():
		}
	}
}

// FailNextPut fails the next matching put with [statestore.ErrUnavailable].
func (f *Faulty) FailNextPut(match *regexp.Regexp) { f.set(func() { f.failPut = match }) }

// ConflictNextPut fails the next matching put with [statestore.ErrExists], as if it had lost a
// race. Nothing is stored.
func (f *Faulty) ConflictNextPut(match *regexp.Regexp) { f.set(func() { f.conflictPut = match }) }

// BeforeNextList calls hook just before the next list, for example to simulate another replica's
// write. The hook may use f.
func (f *Faulty) BeforeNextList(hook func(context.Context)) { f.set(func() { f.beforeList = hook }) }

// FailNextDelete fails the next delete with [statestore.ErrUnavailable].
func (f *Faulty) FailNextDelete() { f.set(func() { f.failDelete = true }) }

// LoseNextResponse applies the next matching put or delete, but makes it fail with err. Pass
// [statestore.ErrOutcomeUnknown], or [statestore.ErrUnavailable] to simulate a store that
// misreports the outcome.
func (f *Faulty) LoseNextResponse(match *regexp.Regexp, err error) {
	f.set(func() {
		f.loseResponse = match
		f.lossErr = err
	})
}

func (f *Faulty) set(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

var errInjected = errors.New("injected fault")

// takeMatch consumes a one-time fault. fault points to one of the pattern fields of f. If that matches name,
// takeMatch clears the field and returns true.
func (f *Faulty) takeMatch(fault **regexp.Regexp, name string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if *fault == nil || !(*fault).MatchString(name) {
		return false
	}
	*fault = nil
	return true
}

func (f *Faulty) outage() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.partitioned {
		return fmt.Errorf("%w: %w: outage", statestore.ErrUnavailable, errInjected)
	}
	return nil
}

// result returns err, unless the call's response should be lost.
func (f *Faulty) result(name string, err error) error {
	f.mu.Lock()
	lossErr := f.lossErr
	f.mu.Unlock()
	lose := f.takeMatch(&f.loseResponse, name)
	if lose {
		return fmt.Errorf("%w: %w: lost the response for %s", lossErr, errInjected, name)
	}
	return err
}

// PutIfAbsent implements [statestore.ObjectStore].
func (f *Faulty) PutIfAbsent(ctx context.Context, name string, object []byte) error {
	if err := f.outage(); err != nil {
		return err
	}
	f.mu.Lock()
	slow, wait := f.slow, f.wait
	f.mu.Unlock()

	if slow != nil && slow.MatchString(name) {
		wait(ctx)
		if ctx.Err() != nil {
			return fmt.Errorf("put %s: %w: %w", name, statestore.ErrOutcomeUnknown, context.Cause(ctx))
		}
	}

	fail := f.takeMatch(&f.failPut, name)
	if fail {
		return fmt.Errorf("put %s: %w: %w", name, statestore.ErrUnavailable, errInjected)
	}
	conflict := f.takeMatch(&f.conflictPut, name)
	if conflict {
		return fmt.Errorf("put %s: %w: %w", name, statestore.ErrExists, errInjected)
	}
	return f.result(name, f.inner.PutIfAbsent(ctx, name, object))
}

// Get implements [statestore.ObjectStore].
func (f *Faulty) Get(ctx context.Context, name string) ([]byte, error) {
	if err := f.outage(); err != nil {
		return nil, err
	}
	return f.inner.Get(ctx, name)
}

// List implements [statestore.ObjectStore].
func (f *Faulty) List(ctx context.Context, prefix string) ([]string, error) {
	if err := f.outage(); err != nil {
		return nil, err
	}
	var hook func(context.Context)
	f.set(func() {
		hook = f.beforeList
		f.beforeList = nil
	})
	if hook != nil {
		hook(ctx)
	}
	return f.inner.List(ctx, prefix)
}

// DeletePrefix implements [statestore.ObjectStore].
func (f *Faulty) DeletePrefix(ctx context.Context, prefix string) error {
	if err := f.outage(); err != nil {
		return err
	}
	var fail bool
	f.set(func() {
		fail = f.failDelete
		f.failDelete = false
	})
	if fail {
		return fmt.Errorf("delete %s: %w: %w", prefix, statestore.ErrUnavailable, errInjected)
	}
	return f.result(prefix, f.inner.DeletePrefix(ctx, prefix))
}

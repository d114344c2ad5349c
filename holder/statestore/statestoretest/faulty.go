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

// Faulty is a [statestore.ObjectStore] in front of another, which fails when it is told to. Without a
// fault it changes nothing. It is safe for concurrent use. Make one with [NewFaulty].
//
// A call meets its faults in this order: the outage; the wait of a slow put; the failure of the next
// put; the conflict of the next put, or the hook before the next list, or the failure of the next
// delete; the other store; the loss of the answer. Each "next" is used up by the call that it hits. An
// outage that begins during a call does not concern it.
type Faulty struct {
	inner statestore.ObjectStore

	mu           sync.Mutex
	cut          bool
	slow         *regexp.Regexp
	wait         func(context.Context)
	failPut      *regexp.Regexp
	conflictPut  *regexp.Regexp
	beforeList   func(context.Context)
	failDelete   bool
	loseAnswerOf *regexp.Regexp
	told         error
}

// NewFaulty returns inner without any fault.
func NewFaulty(inner statestore.ObjectStore) *Faulty { return &Faulty{inner: inner} }

// Partition begins an outage: every call fails with [statestore.ErrUnavailable] until [Faulty.Heal].
func (f *Faulty) Partition() { f.set(func() { f.cut = true }) }

// Heal ends the outage.
func (f *Faulty) Heal() { f.set(func() { f.cut = false }) }

// SlowPuts has each put whose name matches call wait before anything is put, until it is called with nil
// for both. wait can block until the test wants the upload to arrive, or be that of [Delay]. If the
// context of the put ends meanwhile, nothing is put and the outcome is unknown.
func (f *Faulty) SlowPuts(match *regexp.Regexp, wait func(context.Context)) {
	f.set(func() { f.slow, f.wait = match, wait })
}

// Delay returns a function for [Faulty.SlowPuts] that takes this long, or until the context ends.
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

// FailNextPut has the next put whose name matches fail with [statestore.ErrUnavailable].
func (f *Faulty) FailNextPut(match *regexp.Regexp) { f.set(func() { f.failPut = match }) }

// ConflictNextPut has the next put whose name matches put nothing and return [statestore.ErrExists], as
// if somebody else had been faster.
func (f *Faulty) ConflictNextPut(match *regexp.Regexp) { f.set(func() { f.conflictPut = match }) }

// BeforeNextList has the next list call hook before it looks: to have another replica put something, or
// delete something, just then. The hook may use the Faulty.
func (f *Faulty) BeforeNextList(hook func(context.Context)) { f.set(func() { f.beforeList = hook }) }

// FailNextDelete has the next delete fail with [statestore.ErrUnavailable].
func (f *Faulty) FailNextDelete() { f.set(func() { f.failDelete = true }) }

// LoseNextResponse has the next put or delete whose name or prefix matches be done, and then return told:
// [statestore.ErrOutcomeUnknown], or [statestore.ErrUnavailable] for a store that says what it cannot
// know.
func (f *Faulty) LoseNextResponse(match *regexp.Regexp, told error) {
	f.set(func() { f.loseAnswerOf, f.told = match, told })
}

func (f *Faulty) set(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

var errInjected = errors.New("injected fault")

// takeMatch reports whether fault concerns name, and uses it up.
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
	if f.cut {
		return fmt.Errorf("%w: %w: outage", statestore.ErrUnavailable, errInjected)
	}
	return nil
}

// result loses the answer err of a call, if it is to.
func (f *Faulty) result(name string, err error) error {
	f.mu.Lock()
	told := f.told
	f.mu.Unlock()
	if f.takeMatch(&f.loseAnswerOf, name) {
		return fmt.Errorf("%w: %w: the answer for %s is lost", told, errInjected, name)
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
	if f.takeMatch(&f.failPut, name) {
		return fmt.Errorf("put %s: %w: %w", name, statestore.ErrUnavailable, errInjected)
	}
	if f.takeMatch(&f.conflictPut, name) {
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
	f.set(func() { hook, f.beforeList = f.beforeList, nil })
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
	f.set(func() { fail, f.failDelete = f.failDelete, false })
	if fail {
		return fmt.Errorf("delete %s: %w: %w", prefix, statestore.ErrUnavailable, errInjected)
	}
	return f.result(prefix, f.inner.DeletePrefix(ctx, prefix))
}

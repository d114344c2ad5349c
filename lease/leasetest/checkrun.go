package leasetest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// ttl is what checks ask for where its length does not matter.
const ttl = 10 * time.Second

// checkRun is one run of one check. After the first fault it does nothing more and
// asks the store nothing more, so that a check reads as a plain list of steps.
type checkRun struct {
	ctx     context.Context // for the length of the run
	subject Subject
	keys    string   // what all keys of this run begin with
	steps   []string // what was done so far
	err     error    // the first fault
	atEnd   []func() // what ends what the check has left going on
	// repeated says that every fault is what a call comes to that was tried again.
	repeated bool
	// began is when the run did. partly says that a part of it was not run for want of a clock.
	began  time.Time
	partly bool
	// polled says that any fault may come of a wait whose polls were late.
	polled bool
	// renewedTwice says that any fault may come of a renewal that was tried again: each try that
	// is granted is in the history.
	renewedTwice bool
}

// errStopped stands for what a run that has failed did not ask any more.
var errStopped = errors.New("the check has failed before")

// failf records a fault, together with the steps that led to it.
func (t *checkRun) failf(format string, args ...any) {
	if t.err != nil {
		return
	}
	const shown = 12
	steps := t.steps
	if len(steps) > shown {
		steps = append([]string{"..."}, steps[len(steps)-shown:]...)
	}
	t.err = fmt.Errorf("%w; steps: %s", fmt.Errorf(format, args...), strings.Join(steps, ", "))
}

// inTime says that what follows hangs from waits whose polls come in time. Over a way they
// may not, however well the store keeps the queue: it passes over who has no poll with it.
func (t *checkRun) inTime() { t.polled = t.subject.Retries }

// renewal is what two tries of one renewal have in common.
type renewal struct {
	key   string
	epoch uint64
	at    int64 // in ms of a cluster clock that stands still; 0 if it runs
}

// renewals takes note of the renewals that the store tells of.
func (t *checkRun) renewals(told []renewal) {
	seen := map[renewal]bool{}
	for _, r := range told {
		if t.runs() {
			r.at = 0 // the tries differ in it
		}
		t.renewedTwice = t.renewedTwice || t.subject.Retries && seen[r]
		seen[r] = true
	}
}

// repeatedf records a fault that may only come from a call that was tried again on the
// way, if the subject does that.
func (t *checkRun) repeatedf(format string, args ...any) {
	if t.err == nil {
		t.failf(format, args...)
		t.repeated = t.subject.Retries
	}
}

// part runs some steps as a run of their own, so that one that fails does not
// keep the others from being tried.
func (t *checkRun) part(name string, run func(*checkRun)) {
	p := &checkRun{ctx: t.ctx, subject: t.subject, keys: t.keys + unique() + "/", began: t.began}
	run(p)
	p.end()
	t.renewedTwice = t.renewedTwice || p.renewedTwice
	t.partly = t.partly || p.partly
	if p.err != nil && !p.stopped() {
		if t.stopped() {
			t.err = nil // a fault counts for more
		}
		t.repeated = p.repeated && (t.repeated || t.err == nil)
		t.err = errors.Join(t.err, fmt.Errorf("%s: %w", name, p.err))
	}
}

// end ends what is still going on.
func (t *checkRun) end() {
	for _, end := range t.atEnd {
		end()
	}
}

// key returns a key of this run.
func (t *checkRun) key(name string) string { return t.keys + name }

// runs reports whether the store's clock runs by itself.
func (t *checkRun) runs() bool { return t.subject.Advance == nil }

// late reports whether leases that the check relies on may have ended, since it took so long.
func (t *checkRun) late() bool { return t.runs() && time.Since(t.began) > ttl/2 }

// stopped reports whether the run has ended without a fault, where it needed a clock.
func (t *checkRun) stopped() bool { return t.err == ErrNeedsClock } //nolint:errorlint // not what wraps it

// near returns want if got is as near to it as a running clock allows, and otherwise got: of what
// remains of a lease, no more can be gone than the time that the check has taken.
func (t *checkRun) near(got, want time.Duration) time.Duration {
	if t.runs() && got > 0 && got <= want && want-got <= time.Since(t.began)+time.Millisecond {
		return want
	}
	return got
}

// standsStill ends the run here if the store's clock runs: what follows has to happen at one
// instant.
func (t *checkRun) standsStill() {
	if t.runs() && t.err == nil {
		t.partly, t.err = true, ErrNeedsClock
	}
}

// advance moves the store's clock. Without one that can be moved, the run ends here.
func (t *checkRun) advance(d time.Duration) {
	t.standsStill()
	_, err := do(t, fmt.Sprintf("advance %v", d), func() (struct{}, error) { return struct{}{}, t.subject.Advance(t.ctx, d) })
	if err != nil {
		t.failf("advance: %w", err)
	}
}

// do asks the store something, unless the run has failed before.
func do[T any](t *checkRun, step string, ask func() (T, error)) (T, error) {
	var none T
	if t.ctx.Err() != nil {
		t.failf("the run was ended: %w", context.Cause(t.ctx))
	}
	if t.err != nil {
		return none, errStopped
	}
	t.steps = append(t.steps, step)
	return ask()
}

// done expects success.
func (t *checkRun) done(result lease.Result, err error) lease.Result {
	if err != nil {
		t.failf("want it done, got %w", err)
	}
	return result
}

// changed expects an operation to have done something.
func (t *checkRun) changed(result lease.Result) {
	if !result.Changed {
		t.repeatedf("want changed true, got false")
	}
}

// handedOver expects the success of a release to somebody who waits. The same again would
// be lost: the next epoch exists.
func (t *checkRun) handedOver(result lease.Result, err error) {
	if _, lost := errors.AsType[*lease.LostError](err); lost {
		t.repeatedf("want it released, got %w", err)
	}
	t.done(result, err)
}

// held expects a [*lease.HeldError] and returns it.
func (t *checkRun) held(result lease.Result, err error) lease.HeldError {
	var held *lease.HeldError
	if !errors.As(err, &held) {
		t.failf("want it refused as held, got %w", outcome(result, err))
		return lease.HeldError{}
	}
	return *held
}

// lost expects a [*lease.LostError] and returns it.
func (t *checkRun) lost(result lease.Result, err error) lease.LostError {
	var lost *lease.LostError
	if !errors.As(err, &lost) {
		t.failf("want it refused as lost, got %w", outcome(result, err))
		return lease.LostError{}
	}
	return *lost
}

// invalid expects a [*lease.InvalidError] that names field and its limit.
func (t *checkRun) invalid(field string, err error) {
	var invalid *lease.InvalidError
	switch {
	case !errors.As(err, &invalid):
		t.failf("want it refused as an invalid %s, got %w", field, orDone(err))
	case invalid.Field != field:
		t.failf("want the field %q named, got %q: %w", field, invalid.Field, err)
	case invalid.Limit == "" || !strings.Contains(err.Error(), invalid.Limit):
		t.failf("want the limit named, got %w", err)
	}
}

// notWaiting expects a [*lease.NotWaitingError] that names owner.
func (t *checkRun) notWaiting(owner string, err error) {
	var rejected *lease.NotWaitingError
	if !errors.As(err, &rejected) || rejected.Owner != owner {
		t.failf("want it refused because %q does not wait, got %w", owner, orDone(err))
	}
}

var errDone = errors.New("it done")

func orDone(err error) error {
	if err == nil {
		return errDone
	}
	return err
}

// outcome returns what came of an operation as an error, whatever it was.
func outcome(result lease.Result, err error) error {
	if err != nil {
		return err
	}
	return fmt.Errorf("it done: %+v", result)
}

// equal expects got to be want.
func equal[T comparable](t *checkRun, what string, got, want T) {
	if got != want {
		t.failf("want %s %v, got %v", what, want, got)
	}
}

// expectedRecord is what a check expects of a record, at the resolution of the wire.
type expectedRecord struct {
	owner string
	epoch uint64
	left  time.Duration // of the lease
	floor uint64
}

// shows expects an answer to show this state, with Remaining and the instants in
// agreement.
func (t *checkRun) shows(result lease.Result, want expectedRecord) {
	r := result.Record
	left := max(0, time.Duration(r.LeaseUntil.Millis()-result.Now.Millis())*time.Millisecond)
	got := expectedRecord{r.Owner, r.Epoch, t.near(left, want.left), r.ForgottenAtEpoch}
	if got.left > want.left && got == (expectedRecord{want.owner, want.epoch, got.left, want.floor}) {
		t.repeatedf("want state %v, got %v", want, got) // a duplicate of a renewal may have arrived late
	}
	equal(t, "state", got, want)
	equal(t, "remaining", t.near(result.Remaining, want.left), want.left)
}

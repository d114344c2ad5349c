package guardtest

import (
	"errors"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/guard"
)

func raceChecks() []Check {
	return []Check{
		{"a slow write of an older owner does not replace one of a newer owner", slowWriteIsOvertaken},
		{"a slow write of the same value does not bring the older token back", slowRepetitionIsOvertaken},
		{"a write that has waited is refused if a newer one came before it", waitingWriteIsCheckedAgain},
		{"of many writers at once, the newest wins", newestWins},
	}
}

func slowWriteIsOvertaken(t *checkRun) {
	older, newer := t.open(), t.open()
	older.done(t.token("", 5), "before")
	t.overtake(older, newer, "older", "newer")
}

// slowRepetitionIsOvertaken: to an object store whose versions are hashes of the content, nothing
// has changed, unless the token is in the content.
func slowRepetitionIsOvertaken(t *checkRun) {
	older, newer := t.open(), t.open()
	older.done(t.token("", 5), "same")
	t.overtake(older, newer, "same", "same")
}

// overtake has older write under 5 and, after its token was checked, newer under 6. Either the
// newer write waits for the older one, or the older one fails.
func (t *checkRun) overtake(older, newer *process, olderValue, newerValue string) {
	if !t.step("%s writes %q under 5, and before that is written, %s writes %q under 6", older.name, olderValue, newer.name, newerValue) {
		return
	}
	result := make(chan error, 1)
	var once sync.Once
	overtaken := false
	olderErr := older.write(t.ctx, t.token("", 5), olderValue, func() {
		once.Do(func() {
			go func() { result <- newer.write(t.ctx, t.token("", 6), newerValue, nothing) }()
			timer := time.NewTimer(t.subject.Wait)
			defer timer.Stop()
			select {
			case err := <-result:
				overtaken = err == nil
				result <- err
			case <-timer.C:
			}
		})
	})
	once.Do(func() {
		t.failf("Between was not called; the write returned %w", outcome(olderErr))
		result <- nil
	})
	newerErr := <-result
	switch {
	case overtaken && olderErr == nil:
		t.failf("the write under 5 was done after the one under 6")
	case newerErr == nil:
		newer.has(t.token("", 6).Key, newerValue)
	case isStale(newerErr):
		t.failf("the newer write: %w", newerErr)
	}
	newer.done(t.token("", 6), newerValue)
	older.rejected(t.token("", 5), 6)
}

func isStale(err error) bool {
	_, stale := errors.AsType[*guard.StaleError](err)
	return stale
}

// waitingWriteIsCheckedAgain has an older and a newer owner wait for a write that is under way. The
// older one has come in time, but may get its turn only after the newer one.
func waitingWriteIsCheckedAgain(t *checkRun) {
	const rounds = 6
	writing, older, newer := t.open(), t.open(), t.open()
	for round := range rounds {
		five, six := t.token(strconv.Itoa(round), 5), t.token(strconv.Itoa(round), 6)
		waiters := []*waiter{{process: older, token: five}, {process: newer, token: six}}
		if round%2 == 1 {
			slices.Reverse(waiters)
		}
		writing.writeBefore(five, waiters)
		for _, w := range waiters {
			if w.process == newer && w.err == nil {
				newer.has(six.Key, "6")
			}
		}
		newer.done(six, "last")
	}
}

// waiter is a process whose write waits for another.
type waiter struct {
	*process
	token guard.Token
	err   error // what has come of the write
}

// writeBefore writes under token, and before that is written has waiters write their epochs, in
// their order as far as that can be told. It returns when all of them have.
func (p *process) writeBefore(token guard.Token, waiters []*waiter) {
	if !p.step("%s writes under %d, and before that is written, %s under %d, and %s under %d", p.name, token.Epoch,
		waiters[0].name, waiters[0].token.Epoch, waiters[1].name, waiters[1].token.Epoch) {
		return
	}
	var writes sync.WaitGroup
	var once sync.Once
	_ = p.write(p.ctx, token, "5", func() {
		once.Do(func() {
			for _, w := range waiters {
				writes.Go(func() { w.err = w.write(w.ctx, w.token, strconv.FormatUint(w.token.Epoch, 10), nothing) })
				time.Sleep(10 * time.Millisecond) // any order is right; this makes it likely to be that of waiters
			}
		})
	})
	writes.Wait()
}

// newestWins has owners with different epochs write at once, several times each, and reads
// meanwhile: the epochs that are read never go back.
func newestWins(t *checkRun) {
	const owners, writes = 6, 4
	first, second := t.open(), t.open()
	if !t.step("%d owners write at once", owners) {
		return
	}
	key := t.token("", 1).Key
	outcomes := make(chan error, owners*writes)
	var writers sync.WaitGroup
	for epoch := uint64(1); epoch <= owners; epoch++ {
		p := []*process{first, second}[epoch%2]
		writers.Go(func() {
			for range writes {
				outcomes <- p.write(t.ctx, t.token("", epoch), strconv.FormatUint(epoch, 10), nothing)
			}
		})
	}
	done := make(chan struct{})
	go func() {
		writers.Wait()
		close(done)
	}()
	for latest, last := uint64(0), false; !last; {
		select {
		case <-done:
			last = true
		default:
		}
		latest = first.readsAtLeast(key, latest)
	}
	close(outcomes)
	for err := range outcomes {
		if stale, ok := errors.AsType[*guard.StaleError](err); ok && stale.Newest <= stale.Epoch {
			t.failf("refused for no reason: %w", err)
		}
	}
	first.done(t.token("", owners), "last")
	second.rejected(t.token("", owners-1), owners)
}

// readsAtLeast reads the epoch that is the value of key, and expects it not to be below latest.
func (p *process) readsAtLeast(key string, latest uint64) uint64 {
	value := p.value(key)
	if value == "" && latest == 0 {
		return 0
	}
	epoch, err := strconv.ParseUint(value, 10, 64)
	if p.err == nil && (err != nil || epoch < latest) {
		p.failf("read %q after %d", value, latest)
	}
	return epoch
}

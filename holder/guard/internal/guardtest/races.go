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
		{"a slow write by an older owner does not overwrite a newer write", slowWriteIsOvertaken},
		{"a blocked write is rejected if a newer one overtakes it", waitingWriteIsCheckedAgain},
		{"the newest of many concurrent writers wins", newestWins},
	}
}

// slowWriteIsOvertaken starts a write at epoch 6 after one at epoch 5 has passed its token check.
// Either the newer write must wait, or the older one must fail.
func slowWriteIsOvertaken(t *checkRun) {
	older, newer := t.open(), t.open()
	older.accepted(t.token("", 5), "before")
	if !t.step("%s starts writing at epoch 5 while %s writes at epoch 6", older.name, newer.name) {
		return
	}
	result := make(chan error, 1)
	var once sync.Once
	overtaken := false
	olderErr := older.write(t.ctx, t.token("", 5), "older", func() {
		once.Do(func() {
			go func() { result <- newer.write(t.ctx, t.token("", 6), "newer", nothing) }()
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
		t.failf("BeforeWrite was not called; the write returned %w", outcome(olderErr))
		result <- nil
	})
	newerErr := <-result
	switch {
	case overtaken && olderErr == nil:
		t.failf("the write at epoch 5 succeeded after the one at epoch 6")
	case newerErr == nil:
		newer.has(t.token("", 6).Key, "newer")
	case isStale(newerErr):
		t.failf("the newer write: %w", newerErr)
	}
	newer.accepted(t.token("", 6), "newer")
	older.rejected(t.token("", 5), 6)
}

func isStale(err error) bool {
	_, stale := errors.AsType[*guard.StaleError](err)
	return stale
}

// waitingWriteIsCheckedAgain blocks an older and a newer owner behind a slow write. The older token
// is valid on arrival, but may be stale by the time it gets the lock.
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
		newer.accepted(six, "last")
	}
}

// waiter is a process whose write waits for another.
type waiter struct {
	*process
	token guard.Token
	err   error // the result of the write
}

// writeBefore starts the waiters' writes in the middle of a write with token, and waits for all of
// them.
func (p *process) writeBefore(token guard.Token, waiters []*waiter) {
	if !p.step("%s starts writing at epoch %d while %s writes at epoch %d and %s at epoch %d", p.name, token.Epoch,
		waiters[0].name, waiters[0].token.Epoch, waiters[1].name, waiters[1].token.Epoch) {
		return
	}
	var writes sync.WaitGroup
	var once sync.Once
	_ = p.write(p.ctx, token, "5", func() {
		once.Do(func() {
			for _, w := range waiters {
				writes.Go(func() { w.err = w.write(w.ctx, w.token, strconv.FormatUint(w.token.Epoch, 10), nothing) })
				time.Sleep(10 * time.Millisecond) // favors the given order, but any order is valid
			}
		})
	})
	writes.Wait()
}

// newestWins runs concurrent writers with different epochs, and checks that reads never see the
// epoch decrease.
func newestWins(t *checkRun) {
	const owners, writes = 6, 4
	first, second := t.open(), t.open()
	if !t.step("%d owners write concurrently", owners) {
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
			t.failf("a current token was rejected: %w", err)
		}
	}
	first.accepted(t.token("", owners), "last")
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

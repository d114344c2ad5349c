package proxy

import (
	"errors"
	"fmt"
	"sync/atomic"
)

// tally counts the keys and commits that a shutdown has failed to hand over cleanly, so that it can report them in its
// error. The zero value is ready, and safe for concurrent use.
type tally struct {
	openKeys         atomic.Int64 // keys that were started, and did not stop before the application ended
	fencedKeys       atomic.Int64 // keys that lost their lease while the shutdown was stopping them
	discardedCommits atomic.Bool  // the shutdown has failed to store a database
}

func (t *tally) keyStarted()       { t.openKeys.Add(1) }
func (t *tally) keyStopped()       { t.openKeys.Add(-1) }
func (t *tally) keyFenced()        { t.fencedKeys.Add(1) }
func (t *tally) commitsDiscarded() { t.discardedCommits.Store(true) }

func (t *tally) open() int64 { return t.openKeys.Load() }

func (t *tally) lostKeys() error {
	if keys := t.fencedKeys.Load(); keys > 0 {
		return fmt.Errorf("%d keys lost their lease before the application had stopped them", keys)
	}
	return nil
}

func (t *tally) lostCommits() error {
	if t.discardedCommits.Load() {
		return errors.New("commits that no response had acknowledged could not be stored")
	}
	return nil
}

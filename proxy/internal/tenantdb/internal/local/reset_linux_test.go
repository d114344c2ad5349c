package local

import (
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

func (r *recording) walFileBytes() int64 {
	info, err := os.Stat(r.copy.walPath())
	require.NoError(r.t, err)
	return info.Size()
}

func (r *recording) tryReset(attempts int) (done bool, err error) {
	err = r.copy.advance(func() (err error) {
		done, err = r.copy.reset(r.t.Context(), attempts)
		return err
	})
	return done, err
}

func (r *recording) reset(attempts int) (done bool) {
	done, err := r.tryReset(attempts)
	require.NoError(r.t, err)
	return done
}

func TestResetKeepsTheCommitsThatAreNotCaptured(t *testing.T) {
	r := newRecording(t)
	r.capture()
	for range 3 {
		r.exec("INSERT INTO t VALUES (randomblob(100000))")
		require.True(t, r.reset(1))
		require.Zero(t, r.walFileBytes())
		require.NoError(t, r.copy.Verify())
	}
	r.compare()
}

func TestResetLeavesAnOpenTransactionAlone(t *testing.T) {
	for name, begin := range map[string]string{
		"reader": beginRead,
		"writer": "BEGIN; INSERT INTO t VALUES ('open')",
	} {
		t.Run(name, func(t *testing.T) {
			r := newRecording(t)
			r.exec("INSERT INTO t VALUES (randomblob(100000)); " + begin)
			require.False(t, r.reset(10))
			r.exec("INSERT INTO t VALUES ('a'); COMMIT")
			r.compare()
		})
	}
}

// The write lock would fail these transactions, which read first.
func TestResetFailsNoTransaction(t *testing.T) {
	r := newRecording(t)
	r.exec(bePatient() + "PRAGMA wal_autocheckpoint = 10")
	var application errgroup.Group
	var finished atomic.Bool
	application.Go(func() (err error) {
		for !finished.Load() && err == nil {
			_, err = r.app.Exec("BEGIN; SELECT max(rowid) FROM t; INSERT INTO t VALUES (randomblob(100)); COMMIT")
		}
		return err
	})
	for range testsize.Pick(100, 10) {
		polltest.Eventually(t, polltest.Limit(), "a reset follows a commit", func() bool {
			return r.walFrames() > 0 && r.reset(resetLockAttempts)
		})
	}
	finished.Store(true)
	require.NoError(t, application.Wait())
	r.compare()
}

// One transaction makes the WAL large, and nothing follows it.
func TestLimitWALGivesTheSpaceBack(t *testing.T) {
	r := newRecording(t)
	r.copy.resetBytes = 1 << 20
	for _, c := range []struct {
		bytes     int
		overgrown bool
	}{{500_000, false}, {2_000_000, true}} {
		_, err := r.app.Exec("INSERT INTO t VALUES (randomblob(?))", c.bytes)
		require.NoError(t, err)
		overgrown, err := r.copy.LimitWAL(t.Context())
		require.NoError(t, err)
		require.Equal(t, c.overgrown, overgrown)
		require.Equal(t, c.overgrown, r.walFileBytes() == 0)
	}
	r.compare()
}

func TestLimitWALBacksOffWhileTheWALDoesNotChange(t *testing.T) {
	r := newRecording(t)
	r.copy.resetBytes = 1 << 20
	cursor := connect(r.copy.Path())
	defer cursor.Close()
	_, err := cursor.Exec(beginRead)
	require.NoError(t, err)
	r.exec("INSERT INTO t VALUES (randomblob(2000000))")

	// attemptsIn counts the checkpoints in that time, which it lets pass by backdating the last.
	attemptsIn := func(period time.Duration) (attempts int) {
		const step = 100 * time.Millisecond
		for range period / step {
			last := *r.copy.limited.Load()
			last.ended = last.ended.Add(-step)
			r.copy.limited.Store(&last)
			tried, err := r.copy.LimitWAL(t.Context())
			require.NoError(t, err)
			if tried {
				attempts++
			}
		}
		return attempts
	}
	require.Less(t, attemptsIn(5*time.Minute), 20)
	require.NotZero(t, r.walFileBytes())
	require.NoError(t, cursor.Close())
	attemptsIn(maxRetryInterval)
	require.Zero(t, r.walFileBytes())
	r.compare()
}

// A reset that fails has given up the reader, so the WAL can restart before the caller closes the copy. A capture by
// another goroutine would then skip commits.
func TestNothingIsCapturedAfterAFailedReset(t *testing.T) {
	r := newRecording(t)
	r.capture()
	next := catalog.File{Base: r.copy.version, Version: r.copy.version}
	next.Version.TXID++
	obstacle := r.copy.FilePath(next)
	require.NoError(t, os.Mkdir(obstacle, 0o700)) // stands for a full disk
	r.exec("INSERT INTO t VALUES (randomblob(100000))")
	_, failure := r.tryReset(1)
	require.Error(t, failure)

	require.NoError(t, os.Remove(obstacle))
	r.exec("PRAGMA wal_checkpoint(TRUNCATE); INSERT INTO t VALUES (randomblob(100000)); PRAGMA wal_checkpoint")
	_, _, err := r.copy.Capture(t.Context())
	require.ErrorIs(t, err, failure)
}

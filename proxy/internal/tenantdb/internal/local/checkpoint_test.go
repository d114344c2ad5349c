//go:build unix

package local

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/internal/test/testsize"
)

func (r *recording) walFrames() int {
	state, err := r.copy.State()
	require.NoError(r.t, err)
	return state.WALFrames()
}

// A transaction that reads before it writes fails if another connection has committed in between.
func TestCheckpointDoesNotOutdateATransaction(t *testing.T) {
	r := newRecording(t)
	r.exec("INSERT INTO t VALUES (randomblob(100000)); BEGIN; SELECT count(*) FROM t")
	r.checkpoint()
	r.exec("INSERT INTO t VALUES ('a'); COMMIT")

	require.True(t, r.checkpoint())
	r.exec("INSERT INTO t VALUES ('b')")
	require.Less(t, r.walFrames(), 5, "the WAL has restarted")
	r.compare()
}

// The application commits without a pause. It needs a busy timeout, as it does beside any concurrent reader.
func TestCheckpointLosesNoConcurrentCommit(t *testing.T) {
	r := newRecording(t)
	r.exec(bePatient() + "PRAGMA wal_autocheckpoint = 10")
	var application errgroup.Group
	var finished atomic.Bool
	application.Go(func() (err error) {
		defer finished.Store(true)
		for i := 0; i < testsize.Pick(5000, 500) && err == nil; i++ {
			_, err = r.app.Exec("INSERT INTO t VALUES (randomblob(3000))")
		}
		return err
	})
	for !finished.Load() {
		r.checkpoint()
	}
	require.NoError(t, application.Wait())
	r.compare()
}

func TestCaptureGivesOneFileAfterManyCheckpoints(t *testing.T) {
	r := newRecording(t)
	for range maxPending + 10 {
		r.exec("INSERT INTO t VALUES (randomblob(3000))")
		r.checkpoint()
		require.Less(t, len(r.copy.pending), maxPending+checkpointSteps)
	}
	r.compare()
	require.Len(t, r.chain, 1)
}

// committingContext commits whenever a capture checks it, so that a checkpoint finds no pause.
type committingContext struct {
	context.Context
	commit func()
}

func (c committingContext) Err() error {
	c.commit()
	return nil
}

func TestCheckpointTakesTheWriteLockOnlyForAnOvergrownWAL(t *testing.T) {
	r := newRecording(t)
	rejected := 0
	busy := committingContext{t.Context(), func() {
		if _, err := r.app.Exec("INSERT INTO t VALUES ('a')"); isBusy(err) {
			rejected++
		}
	}}
	checkpoint := func() (complete bool, err error) {
		r.copy.nextPause = time.Time{} // or the duration of the previous checkpoint would decide
		return r.copy.Checkpoint(busy)
	}
	for _, limit := range []int64{maxWALBytes, 0} {
		r.copy.maxWALBytes = limit
		complete, err := checkpoint()
		require.NoError(t, err)
		require.Equal(t, limit == 0, complete)
		require.Equal(t, limit == 0, rejected > 0)
	}

	// The lock would gain nothing while an old reader, such as a cursor, needs the WAL.
	reader := connect(r.copy.Path())
	defer reader.Close()
	_, err := reader.Exec(beginRead)
	require.NoError(t, err)
	r.exec("INSERT INTO t VALUES ('b')")
	r.capture()
	rejected = 0
	_, err = checkpoint()
	require.NoError(t, err)
	require.Zero(t, rejected)
	r.compare()
}

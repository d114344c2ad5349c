package local

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

// All frames can be checkpointed, but the transaction's commit is appended to them. If that passed for complete, a WAL
// would grow for as long as transactions follow each other.
func TestCheckpointIsIncompleteDuringATransaction(t *testing.T) {
	r := newRecording(t)
	r.exec("INSERT INTO t VALUES (randomblob(100000)); BEGIN IMMEDIATE")
	require.False(t, r.checkpoint())
	r.exec("INSERT INTO t VALUES ('a'); COMMIT")
	require.True(t, r.checkpoint())
	r.compare()
}

// A transaction that has only read leaves the write lock free.
func TestCheckpointOfAnOvergrownWALIsIncompleteDuringATransaction(t *testing.T) {
	r := newRecording(t)
	r.copy.maxWALBytes = 0
	r.exec("INSERT INTO t VALUES (randomblob(100000)); BEGIN; SELECT count(*) FROM t")
	require.False(t, r.checkpoint())
	r.exec("INSERT INTO t VALUES ('a'); COMMIT")
	require.True(t, r.checkpoint())
	r.compare()
}

// The checkpoint waits for an old reader. When that ends, the copy's next reader takes over its lock.
func TestAssistCheckpointDoesNotStarveIt(t *testing.T) {
	r := newRecording(t)
	other := connect(r.copy.Path())
	defer other.Close()
	_, err := other.Exec(beginRead)
	require.NoError(t, err)
	r.exec(bePatient() + "INSERT INTO t VALUES ('a')")

	busy := make(chan int, 1)
	done := make(chan struct{})
	go func() {
		defer close(done)
		result, frames := 1, 0
		_ = r.app.QueryRow("PRAGMA wal_checkpoint(TRUNCATE)").Scan(&result, &frames, &frames)
		busy <- result
	}()
	polltest.Eventually(t, polltest.Limit(), "the checkpoint has begun", r.copy.ApplicationCheckpoints)
	time.Sleep(300 * time.Millisecond) // SQLite's sleeps have then grown to 100 ms, so the copy gets the lock first
	_, err = other.Exec("ROLLBACK")
	require.NoError(t, err)
	require.NoError(t, r.copy.AssistCheckpoint(t.Context()))
	require.NoError(t, r.copy.RunCheckpoints(t.Context(), done))
	require.Zero(t, <-busy)
	r.exec("INSERT INTO t VALUES ('b')")
	require.NoError(t, r.copy.Verify())
	r.compare()
}

package local

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

// As "cp -p" and "rsync --inplace -t" can.
func TestOverwriteThatKeepsTheTimeIsNoticed(t *testing.T) {
	r := recordExisting(t, 4096, 100_000)
	r.checkpoint()
	before, err := r.copy.database.Stat()
	require.NoError(t, err)
	r.overwrite(r.copy.Path(), 5*4096-8, []byte("a change"))
	polltest.Eventually(t, polltest.Limit(), "the kernel's clock has ticked", func() bool {
		require.NoError(t, os.Chtimes(r.copy.Path(), time.Time{}, before.ModTime()))
		after, err := r.copy.database.Stat()
		return err == nil && changeTime(after) != changeTime(before)
	})
	require.ErrorIs(t, r.copy.Verify(), ErrBypassed)
}

// The application's automatic checkpoint would catch up when its reader ends, and the whole file would have to be read.
func TestOnlyTheCopyFinishesACheckpointThatAReaderHasHeldBack(t *testing.T) {
	r := newRecording(t)
	reader := connect(r.copy.Path())
	defer reader.Close()
	_, err := reader.Exec(beginRead)
	require.NoError(t, err)
	r.exec("INSERT INTO t VALUES (randomblob(100000))")
	require.False(t, r.checkpoint())
	checkpointed := r.copy.checkpointedFrames()

	require.NoError(t, reader.Close())
	r.exec("PRAGMA wal_autocheckpoint = 1; INSERT INTO t VALUES ('a')")
	require.Equal(t, checkpointed, r.copy.checkpointedFrames())
	require.True(t, r.checkpoint())
	r.compare()
}

package local

import (
	"database/sql"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// statesOfTheWAL differ in where a commit goes, and in what the file has there.
func statesOfTheWAL() map[string]func(*recording) {
	return map[string]func(*recording){
		"growing":      func(*recording) {},
		"checkpointed": func(r *recording) { r.checkpoint() },
		"emptied":      func(r *recording) { require.True(r.t, r.reset(1)) },
		"restarted": func(r *recording) {
			r.checkpoint()
			r.exec("INSERT INTO t VALUES ('after the restart')")
		},
		"rolled back": func(r *recording) { r.rollBackSpilled() },
	}
}

// rollBackSpilled leaves frames without a commit in the WAL.
func (r *recording) rollBackSpilled() {
	r.exec("PRAGMA cache_size = 2; BEGIN; INSERT INTO t VALUES (randomblob(300000))")
	require.NoError(r.t, r.copy.VerifyIndexed())
	r.exec("ROLLBACK")
}

// connectWithoutIndex returns a connection that takes no locks, and keeps a WAL index of its own.
func (r *recording) connectWithoutIndex() *sql.DB {
	db, err := sql.Open("sqlite", "file:"+r.copy.Path()+"?vfs=unix-none&_pragma=locking_mode(EXCLUSIVE)")
	require.NoError(r.t, err)
	db.SetMaxOpenConns(1)
	_, err = db.Exec("SELECT count(*) FROM t")
	require.NoError(r.t, err)
	r.t.Cleanup(func() { _ = db.Close() })
	return db
}

func TestCommitWithoutTheIndexIsNoticedInEveryStateOfTheWAL(t *testing.T) {
	for _, pageBytes := range []int{512, 65536} {
		for state, reach := range statesOfTheWAL() {
			t.Run(fmt.Sprint(pageBytes, "/", state), func(t *testing.T) {
				r := recordExisting(t, pageBytes, 1000)
				r.exec("INSERT INTO t VALUES (randomblob(200000))")
				reach(r)
				db := r.connectWithoutIndex()
				require.NoError(t, r.copy.VerifyIndexed())
				_, err := db.Exec("INSERT INTO t VALUES ('unindexed')")
				require.NoError(t, err)
				require.ErrorIs(t, r.copy.VerifyIndexed(), ErrBypassed)
			})
		}
	}
}

// The connection does not know of the ordinary commit, and writes over its first frames.
func TestCommitWithoutTheIndexIsNoticedInTheMiddleOfTheWAL(t *testing.T) {
	for _, isVerifiedBetween := range []bool{true, false} {
		t.Run(fmt.Sprint(isVerifiedBetween), func(t *testing.T) {
			r := newRecording(t)
			db := r.connectWithoutIndex()
			require.NoError(t, r.copy.VerifyIndexed())
			r.exec("INSERT INTO t VALUES (randomblob(200000))")
			if isVerifiedBetween {
				require.NoError(t, r.copy.VerifyIndexed())
			}
			_, err := db.Exec("INSERT INTO t VALUES ('unindexed')")
			require.NoError(t, err)
			r.copy.indexed.stamp.modified-- // the file system's clock may not have ticked
			require.ErrorIs(t, r.copy.VerifyIndexed(), ErrBypassed)
		})
	}
}

// SQLite sets the WAL's owner at each open if it runs as root. A frame that is corrupt on purpose shows whether it is read.
func TestChangedMetadataDoesNotMakeTheCopyReadTheWAL(t *testing.T) {
	r := newRecording(t)
	require.NoError(t, r.copy.VerifyIndexed())
	info, err := os.Stat(r.copy.walPath())
	require.NoError(t, err)
	r.overwrite(r.copy.walPath(), walHeaderBytes+frameHeaderBytes+200, []byte("corrupt"))
	require.NoError(t, os.Chtimes(r.copy.walPath(), time.Time{}, info.ModTime()))
	require.NoError(t, r.copy.VerifyIndexed())
	require.NoError(t, os.Chtimes(r.copy.walPath(), time.Time{}, info.ModTime().Add(time.Minute)))
	require.ErrorIs(t, r.copy.VerifyIndexed(), ErrBypassed)
}

func TestRollbackIsNoCommitWithoutTheIndex(t *testing.T) {
	for state, reach := range statesOfTheWAL() {
		t.Run(state, func(t *testing.T) {
			r := newRecording(t)
			r.exec("INSERT INTO t VALUES (randomblob(200000))")
			reach(r)
			for range 3 {
				require.NoError(t, r.copy.VerifyIndexed())
				r.rollBackSpilled()
				require.NoError(t, r.copy.VerifyIndexed())
				r.exec("INSERT INTO t VALUES ('a')")
			}
			r.compare()
		})
	}
}

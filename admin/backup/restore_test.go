package backup_test

import (
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/lease"
)

// A restored cluster starts above the epochs of all previous ones, whichever backup it uses.
func TestRestoreAlwaysRaisesBaseEpoch(t *testing.T) {
	dir := t.TempDir()
	now := startTime
	var highest uint64 // across all clusters
	// restore restores the backup named from, and saves one of the new cluster a second later.
	restore := func(from, to string, jump uint64) {
		t.Helper()
		now = now.Add(time.Second)
		r, err := backup.Prepare(filepath.Join(dir, from), backup.Options{Now: now, Jump: jump})
		require.NoError(t, err)
		c := newCluster(t)
		_, err = r.Run(t.Context(), c, func(lease.RestoreProgress) {})
		require.NoError(t, err)
		now = now.Add(time.Second)
		s, err := backup.Save(filepath.Join(dir, to), writeBytes(c.save(fsm.BackupInfo{ClusterID: to, Created: now})))
		require.NoError(t, err)
		if s.BaseEpoch <= highest {
			t.Errorf("restore %s to %s: base epoch = %d, want more than %d", from, to, s.BaseEpoch, highest)
		}
		highest = max(s.BaseEpoch, s.HighestEpoch)
	}
	_, err := backup.Save(filepath.Join(dir, "first"), writeBytes(sampleBackup(t)))
	require.NoError(t, err)
	restore("first", "second", 0)
	restore("second", "third", 0)
	restore("second", "fourth", 0)
	restore("first", "fifth", 0)
	restore("third", "sixth", 0)
	restore("first", "small jump", 1000)
	restore("sixth", "ahead", 1<<60)
	restore("ahead", "further ahead", 1000)
	for _, name := range []string{"ahead", "further ahead"} {
		_, err := backup.Prepare(filepath.Join(dir, name), backup.Options{Now: now})
		if invalid, ok := errors.AsType[*lease.InvalidError](err); !ok || invalid.Field != "--jump" {
			t.Errorf("Prepare(%q) without a jump = %v, want an InvalidError for --jump", name, err)
		}
	}
}

// Each cluster in a chain of restores is saved two hours into its hold-off. The first backup has
// a ttl of one hour.
func TestRestoreInheritsHoldOff(t *testing.T) {
	path := filepath.Join(t.TempDir(), "backup")
	data := sampleBackup(t)
	o := backup.Options{Now: startTime, HoldOff: new(6 * time.Hour)}
	for _, want := range []time.Duration{6 * time.Hour, 4 * time.Hour, 2 * time.Hour, time.Hour} {
		_, err := backup.Save(path, writeBytes(data))
		require.NoError(t, err)
		r, err := backup.Prepare(path, o)
		require.NoError(t, err)
		c := newCluster(t)
		if p, err := r.Run(t.Context(), c, func(lease.RestoreProgress) {}); err != nil || p.HoldOff != want {
			t.Fatalf("hold-off %v, %v; want %v", p.HoldOff, err, want)
		}
		now, _ := c.state.Clock()
		c.apply(fsm.EncodeBatch(fsm.Stamp{Term: 1, Reading: now.Add(2 * time.Hour)}, nil))
		o = backup.Options{Now: o.Now.Add(2 * time.Hour)}
		data = c.save(fsm.BackupInfo{ClusterID: "c", Created: o.Now})
	}
}

func TestRestoreJumpsAboveSessionIDs(t *testing.T) {
	const jump = 1 << 60 // ahead of the clock
	c := newCluster(t)
	path := filepath.Join(t.TempDir(), "backup")
	open := fsm.EncodeMutation(lease.OpenSessionRequest{Owner: "x", TTL: time.Hour}.Mutation())
	c.apply(fsm.EncodeBatch(fsm.Stamp{Term: 1}, [][]byte{open, open}))
	s, err := backup.Save(path, writeBytes(c.save(fsm.BackupInfo{ClusterID: "c", Created: startTime})))
	require.NoError(t, err)
	require.EqualValues(t, 2, s.Sessions)
	r, err := backup.Prepare(path, backup.Options{Now: startTime, Jump: jump})
	require.NoError(t, err)
	progress, err := r.Run(t.Context(), newCluster(t), func(lease.RestoreProgress) {})
	require.NoError(t, err)
	require.Equal(t, uint64(jump+2), progress.BaseEpoch)
	require.Equal(t, time.Hour, progress.HoldOff)
}

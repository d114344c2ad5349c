package backup_test

import (
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// The original cluster may have granted more leases after its backup was taken. So a restored cluster takes two
// precautions:
//
//   - Its epochs start above a "base epoch". That is the time of the restore in microseconds or, if that is higher, the
//     backup's highest epoch plus a "jump" that the operator chooses.
//   - It grants nothing during a "hold-off", in which the leases of the original cluster expire.

// A restored cluster starts above the epochs of all previous ones, whichever backup it uses.
func TestRestoreAlwaysRaisesBaseEpoch(t *testing.T) {
	dir := t.TempDir()
	now := startTime
	var highest uint64 // across all clusters
	// restore restores the backup named from. A second later, it saves a backup of the new cluster under the name to.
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

	// The clock alone is enough, even if an old backup is restored again.
	const noJump = 0
	restore("first", "second", noJump)
	restore("second", "third", noJump)
	restore("second", "fourth", noJump)
	restore("first", "fifth", noJump)
	restore("third", "sixth", noJump)
	restore("first", "small jump", 1000)

	// A huge jump puts the epochs ahead of the clock. Every later restore then needs a jump too.
	restore("sixth", "ahead", 1<<60)
	restore("ahead", "further ahead", 1000)
	for _, name := range []string{"ahead", "further ahead"} {
		_, err := backup.Prepare(filepath.Join(dir, name), backup.Options{Now: now})
		if invalid, ok := errors.AsType[*lease.InvalidError](err); !ok || invalid.Field != "--jump" {
			t.Errorf("Prepare(%q) without a jump = %v, want an InvalidError for --jump", name, err)
		}
	}
}

// The first restore has a hold-off of 6 hours. Two hours later, that cluster is backed up and restored, and so on. Each
// restore must take over the rest of the hold-off: 4 hours, and then 2. When nothing is left, the hold-off is the
// longest TTL in the backup, which is one hour.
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

		// Advance both the cluster clock and the wall clock by two hours, and take the next backup.
		now, _ := c.state.Clock()
		c.apply(fsm.EncodeBatch(fsm.Stamp{Term: 1, Reading: now.Add(2 * time.Hour)}, nil))
		o = backup.Options{Now: o.Now.Add(2 * time.Hour)}
		data = c.save(fsm.BackupInfo{ClusterID: "c", Created: o.Now})
	}
}

// Session IDs must not repeat either. A backup has no keys, but the sessions 1 and 2, so the jump counts from 2. The
// sessions' TTL determines the hold-off.
func TestRestoreJumpsAboveSessionIDs(t *testing.T) {
	const jump = 1 << 60 // ahead of the clock
	c := newCluster(t)
	path := filepath.Join(t.TempDir(), "backup")
	open := fsm.EncodeMutation(protocol.MutationOf(lease.OpenSessionRequest{Owner: "x", TTL: time.Hour}))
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

func TestRestoreWithoutABackupNeedsAHoldOff(t *testing.T) {
	_, err := backup.PrepareEmpty("lost", backup.Options{Now: startTime})
	var invalid *lease.InvalidError
	require.ErrorAs(t, err, &invalid)
	require.Equal(t, "--hold-off", invalid.Field)
	for _, holdOff := range []time.Duration{0, lease.MaxTTL} {
		_, err := backup.PrepareEmpty("lost", backup.Options{Now: startTime, HoldOff: &holdOff})
		require.NoError(t, err)
	}
}

// The clients of a cluster's predecessors switch to it. A trial must not inherit those of the backup either.
func TestRestoreOfATrialHasNoPredecessors(t *testing.T) {
	path := filepath.Join(t.TempDir(), "backup")
	restore := func(from *cluster, id string, trial bool) *cluster {
		_, err := backup.Save(path, writeBytes(from.save(fsm.BackupInfo{ClusterID: id, Created: startTime})))
		require.NoError(t, err)
		r, err := backup.Prepare(path, backup.Options{Now: startTime, Jump: 1, Trial: trial})
		require.NoError(t, err)
		c := newCluster(t)
		_, err = r.Run(t.Context(), c, func(lease.RestoreProgress) {})
		require.NoError(t, err)
		return c
	}
	second := restore(newCluster(t), "first", false)
	for _, trial := range []bool{false, true} {
		third := restore(second, "second", trial)
		require.Equal(t, !trial, third.state.RestoredFrom("first"))
		require.Equal(t, !trial, third.state.RestoredFrom("second"))
	}
}

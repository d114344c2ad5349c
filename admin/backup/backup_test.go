package backup_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// startTime is when the test cluster was bootstrapped.
var startTime = time.Unix(1_800_000_000, 0)

// sampleBackup returns a backup of two keys.
func sampleBackup(t *testing.T) []byte {
	t.Helper()
	return sampleBackupWith(t, fsm.BackupInfo{ClusterID: "c", Node: "n1", Created: startTime})
}

func sampleBackupWith(t *testing.T, info fsm.BackupInfo) []byte {
	t.Helper()
	c := newCluster(t)
	c.apply(fsm.EncodeBatch(fsm.Stamp{Term: 1}, [][]byte{
		fsm.EncodeMutation(protocol.MutationOf(lease.AcquireRequest{Key: "a", Owner: "x", TTL: time.Hour})),
		fsm.EncodeMutation(protocol.MutationOf(lease.AcquireRequest{Key: "b", Owner: "x", TTL: time.Second})),
	}))
	return c.save(info)
}

// cluster is the state machine of a cluster.
type cluster struct {
	t     *testing.T
	state *fsm.FSM
	index uint64
}

func newCluster(t *testing.T) *cluster {
	t.Helper()
	state, err := fsm.Open(fsm.Config{Dir: t.TempDir()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = state.Close() })
	c := &cluster{t: t, state: state}
	c.apply(fsm.EncodeOpening(fsm.Opening{Wall: startTime}))
	return c
}

func (c *cluster) apply(entry []byte) any {
	c.index++
	fsm.SetEntryVersion(entry, fsm.EntryVersion)
	return c.state.Apply(&raft.Log{Index: c.index, Term: 1, Type: raft.LogCommand, Data: entry})
}

func (c *cluster) save(info fsm.BackupInfo) []byte {
	c.t.Helper()
	var to bytes.Buffer
	require.NoError(c.t, c.state.WriteBackup(&to, info))
	return to.Bytes()
}

func (c *cluster) Restore(_ context.Context, step []byte) (lease.RestoreProgress, error) {
	progress, ok := c.apply(fsm.EncodeRestore(fsm.Stamp{Term: 1}, step)).(lease.RestoreProgress)
	if !ok {
		c.t.Fatalf("state machine rejected step %q", step)
	}
	return progress, nil
}

func writeBytes(data []byte) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := w.Write(data)
		return err
	}
}

func TestSaveAndRead(t *testing.T) {
	path := filepath.Join(t.TempDir(), "backup")
	s, err := backup.Save(path, writeBytes(sampleBackup(t)))
	if err != nil || s.Keys != 2 || s.LongestTTLMS != 3_600_000 || s.ClusterID != "c" {
		t.Fatalf("Save() = %+v, %v; want 2 keys of cluster c with a longest TTL of 1h", s, err)
	}
	if again, err := backup.Read(path); err != nil || again.Digest != s.Digest {
		t.Errorf("Read() = %+v, %v; want the saved digest", again, err)
	}
}

func TestSaveFollowsSymbolicLinks(t *testing.T) {
	link := filepath.Join(t.TempDir(), "link")
	target := filepath.Join(t.TempDir(), "backup")
	require.NoError(t, errors.Join(os.WriteFile(target, nil, 0o600), os.Symlink(target, link)))
	_, err := backup.Save(link, writeBytes(sampleBackup(t)))
	require.NoError(t, err)
	if _, err := backup.Read(target); err != nil {
		t.Errorf("read the target: %v, want a backup", err)
	}
}

// A failed save also leaves no temporary file.
func TestSaveFailureKeepsPreviousBackup(t *testing.T) {
	path := filepath.Join(t.TempDir(), "backup")
	good := sampleBackup(t)
	_, err := backup.Save(path, writeBytes(good))
	require.NoError(t, err)
	broken := errors.New("broken")
	for name, write := range map[string]func(io.Writer) error{
		"truncated": writeBytes(good[:len(good)-1]),
		"corrupt":   writeBytes(append(bytes.Clone(good[:len(good)/2]), make([]byte, 100_000)...)),
		"foreign":   writeBytes(make([]byte, 100_000)),
		"failed":    func(io.Writer) error { return broken },
	} {
		if _, err := backup.Save(path, write); err == nil {
			t.Errorf("Save(%s) succeeded, want an error", name)
		}
		got, err := os.ReadFile(path)
		if err != nil || !bytes.Equal(got, good) {
			t.Errorf("%s: previous backup has %d bytes, %v; want it unchanged", name, len(got), err)
		}
		if left := fileNames(t, filepath.Dir(path)); !slices.Equal(left, []string{"backup"}) {
			t.Errorf("%s: files = %q, want only the backup", name, left)
		}
	}
}

func TestRestoreOptions(t *testing.T) {
	path := filepath.Join(t.TempDir(), "backup")
	require.NoError(t, os.WriteFile(path, sampleBackup(t), 0o600))
	for name, c := range map[string]struct {
		options backup.Options
		flag    string // or whatever else the error must name
	}{
		"jump too high":           {options: backup.Options{Jump: fsm.MaxBase / 2}, flag: "--jump"},
		"clock before the backup": {options: backup.Options{Now: time.Unix(1_700_000_000, 0)}, flag: "the local clock"},
		"hold-off of a month": {
			options: backup.Options{Jump: 1000, HoldOff: new(31 * 24 * time.Hour)},
			flag:    "--hold-off",
		},
		"negative hold-off":    {options: backup.Options{Jump: 1000, HoldOff: new(-time.Second)}, flag: "--hold-off"},
		"hold-off below a TTL": {options: backup.Options{Jump: 1000, HoldOff: new(time.Second)}, flag: "--hold-off"},
	} {
		var invalid *lease.InvalidError
		require.ErrorAs(t, errorOf(backup.Prepare(path, c.options)), &invalid, name)
		require.Equal(t, c.flag, invalid.Field, name)
	}

	// The hold-off defaults to the longest TTL in the backup, which is an hour.
	now := time.Unix(1_800_000_100, 0)
	for want, o := range map[time.Duration]backup.Options{
		time.Hour:     {Now: now},
		2 * time.Hour: {Now: now, HoldOff: new(2 * time.Hour)},
	} {
		restore, err := backup.Prepare(path, o)
		require.NoError(t, err)
		c := &recorder{}
		_, err = restore.Run(t.Context(), c, func(lease.RestoreProgress) {})
		require.NoError(t, err)
		require.Equal(t, want, c.begin.HoldOff)
		require.Equal(t, uint64(now.UnixMicro()), c.begin.BaseEpoch)
		require.Len(t, c.keys, 2)
	}
}

func errorOf[A any](_ A, err error) error { return err }

// recorder records the steps of a restore.
type recorder struct {
	begin *fsm.RestoreBegin
	keys  []string
}

func (r *recorder) Restore(_ context.Context, data []byte) (lease.RestoreProgress, error) {
	step, err := fsm.DecodeRestoreStep(data)
	if step.Begin != nil {
		r.begin = step.Begin
	}
	progress := lease.RestoreProgress{}
	for _, record := range step.Records {
		r.keys = append(r.keys, record.Key)
	}
	if len(r.keys) > 0 {
		progress.LastKey = r.keys[len(r.keys)-1]
	}
	return progress, err
}

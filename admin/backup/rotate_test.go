package backup_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/fsm"
)

// fileNames returns the names of the files in dir.
func fileNames(t *testing.T, dir string) []string {
	t.Helper()
	entries, err := os.ReadDir(dir)
	require.NoError(t, err)
	var all []string
	for _, entry := range entries {
		all = append(all, entry.Name())
	}
	return all
}

// SaveIn deletes a cluster's oldest backups once a new one is complete. It ignores other clusters'
// backups and unrelated files.
func TestSaveInKeepsTheLatest(t *testing.T) {
	dir := t.TempDir()
	// Backups are written as .part files. One that is over a day old counts as abandoned, and is deleted.
	abandoned := filepath.Join(dir, "leasenode-1.part")
	inProgress := filepath.Join(dir, "leasenode-2.part")
	for _, path := range []string{abandoned, inProgress, filepath.Join(dir, "leasenode-mine.backup")} {
		require.NoError(t, os.WriteFile(path, nil, 0o600))
	}
	require.NoError(t, os.Chtimes(abandoned, time.Time{}, time.Now().Add(-25*time.Hour)))
	// save saves a backup of the cluster that was created on the given day. Day 0 is January 15.
	save := func(cluster string, day, keep int) {
		t.Helper()
		info := fsm.BackupInfo{ClusterID: cluster, Created: startTime.AddDate(0, 0, day)}
		path, s, err := backup.SaveIn(dir, keep, writeBytes(sampleBackupWith(t, info)))
		if err != nil || s.Keys != 2 {
			t.Fatalf("SaveIn() = %+v, %v; want 2 keys", s, err)
		}
		_, err = backup.Read(path)
		assert.NoError(t, err)
	}
	const keepAll, keepOne, keepTwo = 0, 1, 2

	save("../0123456789", 0, keepOne) // another cluster, whose ID must not escape the directory
	for day := range 4 {
		save("abcdef0123456789", day, keepAll)
	}
	if _, _, err := backup.SaveIn(dir, keepOne, writeBytes(nil)); err == nil {
		t.Error("SaveIn(empty backup) succeeded, want an error")
	}
	save("abcdef0123456789", 4, keepTwo) // leaves days 3 and 4
	// A node's clock is slow, so the new backup looks like the oldest. It must stay all the same, along with day 4.
	save("abcdef0123456789", -1, keepTwo)

	want := []string{
		"leasenode-01234567-20270115T080000Z.backup",
		"leasenode-2.part",
		"leasenode-abcdef01-20270114T080000Z.backup",
		"leasenode-abcdef01-20270119T080000Z.backup",
		"leasenode-mine.backup",
	}
	if got := fileNames(t, dir); !slices.Equal(got, want) {
		t.Errorf("files = %q, want %q", got, want)
	}
}

func TestSaveInMissingDirectory(t *testing.T) {
	if _, _, err := backup.SaveIn(filepath.Join(t.TempDir(), "none"), 1, writeBytes(nil)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("SaveIn() = %v, want ErrNotExist", err)
	}
}

// Save must not replace a pipe, or a device such as /dev/null, with a file.
func TestSaveToAPipe(t *testing.T) {
	path := filepath.Join(t.TempDir(), "pipe")
	require.NoError(t, syscall.Mkfifo(path, 0o600))
	good := sampleBackup(t)
	read := make(chan []byte)
	go func() {
		data, _ := os.ReadFile(path) // an error fails the comparison below
		read <- data
	}()
	if s, err := backup.Save(path, writeBytes(good)); err != nil || s.Keys != 2 {
		t.Errorf("Save() = %+v, %v; want 2 keys", s, err)
	}
	if !bytes.Equal(<-read, good) {
		t.Error("data read from the pipe differs from the backup")
	}
}

package crashtest_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/lease"
)

// A restore fails when the disks fill up, and resumes once space is freed. Saving a backup to a full disk
// fails too.
func TestBackupsOnFullDisks(t *testing.T) {
	t.Parallel()
	small := smallDisk(t, "400m")
	const keys = 2000
	path := saveKeys(t, keys)

	// All three nodes keep their data on the small disk.
	c := newCluster(t, 3)
	for i := range c.Nodes {
		t.Cleanup(func() { c.Kill(i) })
		c.Nodes[i].DataDir = filepath.Join(small, fmt.Sprintf("n%d", i+1))
	}
	c.StartAll()
	c.AwaitServing()
	var noHoldOff time.Duration // grant keys right after the restore, without waiting for old leases to expire
	restore, err := backup.Prepare(path, backup.Options{Now: time.Now(), HoldOff: &noHoldOff})
	require.NoError(t, err)

	// Fill the disk as soon as the first keys are restored. fill writes to filler until only that many bytes are free.
	filler := filepath.Join(small, "filler")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	progress, err := restore.Run(ctx, c.Dial(), func(p lease.RestoreProgress) {
		if p.Keys > 0 {
			// A node exits if its disk fills completely before it has noticed that space is low. So leave 20 MiB until
			// all nodes have logged that.
			fill(t, filler, 20<<20)
			for i := range c.Nodes {
				c.awaitLog(i, "full")
			}
			fill(t, filler, 0)
			time.AfterFunc(2*time.Second, cancel) // limits the retries of the next step
		}
	})
	if err == nil || progress.Finished || progress.Keys == 0 {
		t.Errorf("Run() on full disks = %+v, %v, want partial progress and an error", progress, err)
	}

	require.NoError(t, os.Remove(filler))
	c.AwaitServing()
	progress, err = restore.Run(t.Context(), c.Dial(), func(lease.RestoreProgress) {})
	if err != nil || !progress.Finished || progress.Keys != keys {
		t.Fatalf("Run() after freeing space = %+v, %v, want all keys restored", progress, err)
	}
	c.AwaitAgreement()

	_, err = backup.Save("/dev/full", func(w io.Writer) error { return c.Dial().Backup(t.Context(), w) })
	if !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("Save() to a full disk = %v, want ENOSPC", err)
	}
}

// saveKeys returns the path of a backup with that many keys of 1 kB.
func saveKeys(t *testing.T, keys int) string {
	t.Helper()
	c := startCluster(t, 1)
	client := c.Dial()
	var writers sync.WaitGroup
	for first := range 50 {
		writers.Go(func() {
			for i := first; i < keys; i += 50 {
				req := lease.AcquireRequest{Key: fmt.Sprint("key-", i), Owner: "o", TTL: time.Hour, Attributes: map[string]string{"padding": strings.Repeat("x", 1000)}}
				_, err := client.Acquire(t.Context(), req)
				assert.NoError(t, err)
			}
		})
	}
	writers.Wait()
	path := filepath.Join(t.TempDir(), "backup")
	_, err := backup.Save(path, func(w io.Writer) error { return client.Backup(t.Context(), w) })
	require.NoError(t, err)
	c.KillAll()
	return path
}

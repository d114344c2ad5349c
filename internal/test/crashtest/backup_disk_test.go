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

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node/backup"
)

// The disks of a cluster fill up in the middle of a restore: it ends with an error, and goes on where
// it was when there is space again. A backup that finds no space is an error, too.
func TestBackupsOnFullDisks(t *testing.T) {
	t.Parallel()
	small := smallDisk(t, "400m")
	const keys = 2000
	path := saveKeys(t, keys)

	c := newCluster(t, 3)
	for i := range c.Nodes {
		t.Cleanup(func() { c.Kill(i) })
		c.Nodes[i].DataDir = filepath.Join(small, fmt.Sprintf("n%d", i+1))
	}
	c.StartAll()
	c.AwaitServing()
	var now time.Duration
	restore, err := backup.Prepare(path, backup.Options{Now: time.Now(), HoldOff: &now})
	if err != nil {
		t.Fatal(err)
	}
	filler := filepath.Join(small, "filler")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	progress, err := restore.Run(ctx, c.Dial(), func(p lease.RestoreProgress) {
		if p.Keys > 0 {
			fill(t, filler, 20<<20) // a node exits if the disk fills completely between two checks
			for i := range c.Nodes {
				c.logged(i, "full")
			}
			fill(t, filler, 0)
			time.AfterFunc(2*time.Second, cancel) // so long it tries the next step
		}
	})
	if err == nil || progress.Finished || progress.Keys == 0 {
		t.Errorf("a restore without space: %+v, %v", progress, err)
	}

	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}
	c.AwaitServing()
	progress, err = restore.Run(t.Context(), c.Dial(), func(lease.RestoreProgress) {})
	if err != nil || !progress.Finished || progress.Keys != keys {
		t.Fatalf("with space again: %+v, %v", progress, err)
	}
	c.AwaitAgreement()

	if _, err := backup.Save("/dev/full", func(w io.Writer) error { return c.Dial().Backup(t.Context(), w) }); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("a backup that was saved without space: %v", err)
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
				if _, err := client.Acquire(t.Context(), req); err != nil {
					t.Error(err)
				}
			}
		})
	}
	writers.Wait()
	path := filepath.Join(t.TempDir(), "backup")
	if _, err := backup.Save(path, func(w io.Writer) error { return client.Backup(t.Context(), w) }); err != nil {
		t.Fatal(err)
	}
	c.KillAll()
	return path
}

package integration_test

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// c.within(d) is a context with a timeout. c.dial() is a client of all nodes, c.dialOnly(i) uses only node i, and
// c.raw(i) is a plain gRPC connection to it, without retries.

// A backup from any node has all acknowledged writes. The restore survives a leader change and an
// interruption.
func TestBackupAndRestore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const largeKeys = 240      // more than fit in one restore step
		const keys = largeKeys + 3 // and one for each node
		old := startCluster(t, 3)
		writer := old.dial()
		path := old.checkBackupOfEachNode(writer)
		old.acquireLargeKeys(writer, largeKeys)
		_, err := backup.Save(path, func(w io.Writer) error { return writer.Backup(old.within(time.Minute), w) })
		require.NoError(t, err)

		c := startCluster(t, 3)
		// A restored cluster normally grants nothing until the old cluster's leases have expired. Skip that wait.
		holdOff := time.Duration(0)
		now := time.Now()
		restore, err := backup.Prepare(path, backup.Options{HoldOff: &holdOff, Now: now})
		if err != nil || restore.Keys != keys {
			t.Fatalf("Prepare() = %+v, %v, want all keys", restore, err)
		}

		// The first attempt loses its leader before step 2, and is interrupted before step 3.
		// A step is one request, with a part of the backup.
		steps := 0
		errInterrupted := errors.New("interrupted")
		hooked := hookedClient{c.dial(), func() error {
			steps++
			switch steps {
			case 2:
				l := c.leader()
				c.Stop(l)
				c.Start(l)
			case 3:
				return errInterrupted
			}
			return nil
		}}
		_, err = restore.Run(c.within(time.Minute), hooked, func(lease.RestoreProgress) {})
		if !errors.Is(err, errInterrupted) {
			t.Fatalf("Run() = %v, want the interruption", err)
		}
		_, err = c.dial().Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "new", Owner: "o", TTL: time.Second})
		if lease.CodeOf(err) != lease.CodeRestoring {
			t.Errorf("Acquire() during the restore = %v, want RESTORING", err)
		}
		if err := c.dial().Backup(c.within(time.Minute), io.Discard); lease.CodeOf(err) != lease.CodeRestoring {
			t.Errorf("Backup() during the restore = %v, want RESTORING", err)
		}

		// The second attempt finishes. All epochs then continue from the time of the restore, in microseconds.
		progress, err := restore.Run(c.within(time.Minute), c.dial(), func(lease.RestoreProgress) {})
		require.NoError(t, err)
		require.True(t, progress.Finished)
		require.EqualValues(t, keys, progress.Keys)
		for _, key := range []string{"key-0239", "new"} { // a restored key, and one that the backup lacks
			result, err := c.dial().Acquire(c.within(time.Minute), lease.AcquireRequest{
				Key:   key,
				Owner: "o",
				TTL:   time.Hour, // if the lease expired before a retry, that would get the next epoch
			})
			if want := uint64(now.UnixMicro()) + 1; err != nil || result.Record.Epoch != want {
				t.Errorf("Acquire(%q) = epoch %d, %v, want %d", key, result.Record.Epoch, err, want)
			}
		}
	})
}

// checkBackupOfEachNode acquires a new key for each node of an empty cluster, and checks that the node's next
// backup has it. It returns the path of the last backup.
func (c *cluster) checkBackupOfEachNode(writer *client.Client) (path string) {
	c.t.Helper()
	for i, p := range c.Peers {
		req := lease.AcquireRequest{Key: fmt.Sprintf("latest-%d", i), Owner: "o", TTL: time.Hour}
		_, err := writer.Acquire(c.within(time.Minute), req)
		require.NoError(c.t, err)

		path = filepath.Join(c.t.TempDir(), "backup")
		summary, err := backup.Save(path, func(w io.Writer) error {
			return c.dialOnly(i).Backup(c.within(time.Minute), w)
		})
		require.NoError(c.t, err, "backup of %s", p.ID)
		require.EqualValues(c.t, i+1, summary.Keys, "keys in the backup of %s", p.ID)
		require.Equal(c.t, p.ID, summary.Node)
	}
	return path
}

// acquireLargeKeys acquires n keys of about 3 kB each, named "key-0000" and so on.
func (c *cluster) acquireLargeKeys(writer *client.Client, n int) {
	const concurrency = 30
	var writers sync.WaitGroup
	for first := range concurrency {
		writers.Go(func() {
			for i := first; i < n; i += concurrency {
				_, err := writer.Acquire(c.within(time.Minute), lease.AcquireRequest{
					Key:        fmt.Sprintf("key-%04d", i),
					Owner:      "o",
					TTL:        time.Hour,
					Attributes: map[string]string{"padding": strings.Repeat("x", 3000)},
				})
				assert.NoError(c.t, err)
			}
		})
	}
	writers.Wait()
}

// hookedClient is a client that runs a hook before each restore step.
type hookedClient struct {
	*client.Client
	before func() error
}

func (i hookedClient) Restore(ctx context.Context, step []byte) (lease.RestoreProgress, error) {
	if err := i.before(); err != nil {
		return lease.RestoreProgress{}, err
	}
	return i.Client.Restore(ctx, step)
}

// While a client is not reading its backup, that node rejects further backups, and another node serves
// them.
func TestBackupsAreLimitedToOnePerNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		client := c.dial()
		var writers sync.WaitGroup
		for i := range 300 { // more than the connection can buffer
			writers.Go(func() { // concurrently, so that they share log entries
				random := make([]byte, 2925) // 3,900 bytes in base64
				_, _ = rand.Read(random)     // never fails
				attributes := map[string]string{"a": base64.StdEncoding.EncodeToString(random)}
				_, err := client.Acquire(c.within(time.Minute), lease.AcquireRequest{
					Key:        fmt.Sprint(i),
					Owner:      "o",
					TTL:        time.Hour,
					Attributes: attributes,
				})
				if err != nil {
					t.Error(err)
				}
			})
		}
		writers.Wait()
		reader, writer := io.Pipe()
		first := make(chan error, 1)
		direct := c.dialOnly(0)
		go func() { first <- direct.Backup(c.within(time.Minute), writer) }()
		if _, err := reader.Read(make([]byte, 1)); err != nil { // the backup now blocks on this reader
			t.Fatal(err)
		}
		second, err := leasepb.NewClusterServiceClient(c.raw(0)).Backup(c.within(time.Minute), &leasepb.BackupRequest{})
		require.NoError(t, err)
		if _, err := second.Recv(); status.Code(err) != codes.ResourceExhausted {
			t.Errorf("second Backup() = %v, want ResourceExhausted", err)
		}
		if err := client.Backup(c.within(time.Minute), io.Discard); err != nil {
			t.Errorf("Backup() from any node = %v, want nil", err)
		}
		_ = reader.CloseWithError(io.ErrClosedPipe)
		if err := <-first; !errors.Is(err, io.ErrClosedPipe) {
			t.Errorf("first Backup() = %v, want the writer's error", err)
		}
		c.eventually("the temporary file is deleted", func(context.Context) bool {
			_, err := os.Stat(filepath.Join(c.Config(0).DataDir, "backup.tmp"))
			return errors.Is(err, os.ErrNotExist)
		})
	})
}

// Evictions and retirements work through a follower, and appear in watches and the history.
func TestEvictAndRetire(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3)
		follower := c.dialFollower()
		begin := c.currentPosition(follower)
		result, err := follower.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute})
		require.NoError(t, err)

		// A graceful eviction stops renewals, but the key stays held, so it cannot be retired.
		evicted, err := follower.Evict(c.within(time.Minute), lease.EvictRequest{
			Key:   "k",
			Epoch: 1,
			Mode:  lease.EvictAtEnd,
			By:    "ops",
		})
		require.NoError(t, err)
		require.True(t, evicted.Record.Evicted)
		require.Equal(t, result.Record.LeaseUntil, evicted.Record.LeaseUntil)
		if lost, ok := errors.AsType[*lease.LostError](renewOnce(c, follower)); !ok || !lost.Record.Evicted {
			t.Errorf("Renew() = %v, want an evicted lease", lost)
		}
		outcomes, err := follower.Retire(c.within(time.Minute), lease.RetireRequest{
			Keys: []string{"k"},
			Mode: lease.RetireFree,
		})
		if err != nil || lease.CodeOf(outcomes[0].Err) != lease.CodeHeld {
			t.Errorf("Retire() of a held key = %v, %v, want LEASE_HELD", outcomes, err)
		}

		// An immediate eviction frees the key.
		_, err = follower.Evict(c.within(time.Minute), lease.EvictRequest{Key: "k", Epoch: 1, Mode: lease.EvictNow})
		require.NoError(t, err)
		outcomes, err = follower.Retire(c.within(time.Minute), lease.RetireRequest{
			Keys: []string{"k", "", "never"},
			Mode: lease.RetireFree,
			By:   "ops",
		})
		require.NoError(t, err)
		freeKey, emptyKey, unknownKey := outcomes[0], outcomes[1], outcomes[2]
		require.NoError(t, freeKey.Err)
		require.True(t, freeKey.Result.Changed)
		require.Equal(t, lease.CodeInvalid, lease.CodeOf(emptyKey.Err))
		require.NoError(t, unknownKey.Err)
		require.False(t, unknownKey.Result.Changed)

		want := []string{`acquired by ""`, `evicted by "ops"`, `evicted by ""`, `retired by "ops"`}
		var events []string
		for update, err := range follower.Watch(c.within(time.Minute), lease.WatchRequest{Key: "k", After: begin}) {
			require.NoError(t, err)
			for _, e := range update.Events {
				events = append(events, fmt.Sprintf("%v by %q", e.Kind, e.By))
			}
			if len(events) >= len(want) {
				break
			}
		}
		assert.Equal(t, want, events)

		page, err := follower.History(c.within(time.Minute), lease.HistoryRequest{})
		require.NoError(t, err)
		require.Len(t, page.Entries, 1, "only the retirement remains in the history")
		assert.Equal(t, lease.OpRetire, page.Entries[0].Op)
		assert.Equal(t, "ops", page.Entries[0].By)

		granted, err := follower.Acquire(c.within(time.Minute), lease.AcquireRequest{
			Key:   "k",
			Owner: "o",
			TTL:   time.Minute,
		})
		require.NoError(t, err)
		require.EqualValues(t, 2, granted.Record.Epoch, "a retired epoch is not reused")
	})
}

func renewOnce(c *cluster, client *client.Client) error {
	_, err := client.Renew(c.within(time.Minute), lease.RenewRequest{Key: "k", Owner: "o", Epoch: 1, TTL: time.Minute})
	return err
}

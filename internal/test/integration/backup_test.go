package integration_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// A backup from any node has all acknowledged writes. The restore survives a leader change and an
// interruption.
func TestBackupAndRestore(t *testing.T) {
	// Not parallel: the load would starve other clusters into elections.
	old := startCluster(t, 3)
	writer := old.dial()
	const keys = 240
	var path string
	for i := range 3 {
		key := fmt.Sprintf("latest-%d", i)
		if _, err := writer.Acquire(old.within(time.Minute), lease.AcquireRequest{Key: key, Owner: "o", TTL: time.Hour}); err != nil {
			t.Fatal(err)
		}
		path = filepath.Join(t.TempDir(), "backup")
		s, err := backup.Save(path, func(w io.Writer) error { return old.dialOnly(i).Backup(old.within(time.Minute), w) })
		if err != nil || s.Keys != uint64(i+1) || s.Node != old.Peers[i].ID {
			t.Fatalf("Save() from %s = %+v, %v, want all keys from that node", old.Peers[i].ID, s, err)
		}
	}
	// Write more than fits in one restore step.
	var writers sync.WaitGroup
	for first := range 30 {
		writers.Go(func() {
			for i := first; i < keys; i += 30 {
				req := lease.AcquireRequest{Key: fmt.Sprintf("key-%04d", i), Owner: "o", TTL: time.Hour, Attributes: map[string]string{"padding": string(bytes.Repeat([]byte("x"), 3000))}}
				if _, err := writer.Acquire(old.within(time.Minute), req); err != nil {
					t.Error(err)
				}
			}
		})
	}
	writers.Wait()
	_, err := backup.Save(path, func(w io.Writer) error { return writer.Backup(old.within(time.Minute), w) })
	require.NoError(t, err)

	c := startCluster(t, 3)
	holdOff := time.Duration(0)
	now := time.Now()
	restore, err := backup.Prepare(path, backup.Options{HoldOff: &holdOff, Now: now})
	if err != nil || restore.Keys != keys+3 {
		t.Fatalf("Prepare() = %+v, %v, want all keys", restore, err)
	}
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
	if _, err := restore.Run(c.within(time.Minute), hooked, func(lease.RestoreProgress) {}); !errors.Is(err, errInterrupted) {
		t.Fatalf("Run() = %v, want the interruption", err)
	}
	if _, err := c.dial().Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "new", Owner: "o", TTL: time.Second}); lease.CodeOf(err) != lease.CodeRestoring {
		t.Errorf("Acquire() during the restore = %v, want RESTORING", err)
	}
	if err := c.dial().Backup(c.within(time.Minute), io.Discard); lease.CodeOf(err) != lease.CodeRestoring {
		t.Errorf("Backup() during the restore = %v, want RESTORING", err)
	}
	progress, err := restore.Run(c.within(time.Minute), c.dial(), func(lease.RestoreProgress) {})
	if err != nil || !progress.Finished || progress.Keys != keys+3 {
		t.Fatalf("Run() = %+v, %v, want all keys restored", progress, err)
	}
	for _, key := range []string{"key-0239", "new"} {
		result, err := c.dial().Acquire(c.within(time.Minute), lease.AcquireRequest{Key: key, Owner: "o", TTL: time.Second})
		if want := uint64(now.UnixMicro()) + 1; err != nil || result.Record.Epoch != want {
			t.Errorf("Acquire(%q) = epoch %d, %v, want %d", key, result.Record.Epoch, err, want)
		}
	}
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
	// Not parallel: the load would starve other clusters into elections.
	c := startCluster(t, 3)
	client := c.dial()
	var writers sync.WaitGroup
	for i := range 300 { // more than the connection can buffer
		writers.Go(func() { // concurrently, so that they share log entries
			random := make([]byte, 2925)
			_, _ = rand.Read(random) // never fails
			attributes := map[string]string{"a": base64.StdEncoding.EncodeToString(random)}
			if _, err := client.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: fmt.Sprint(i), Owner: "o", TTL: time.Hour, Attributes: attributes}); err != nil {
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
}

// Evictions and retirements work through a follower, and appear in watches and the history.
func TestEvictAndRetire(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	follower := c.dialFollower()
	begin := c.currentPosition(follower)
	result, err := follower.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute})
	require.NoError(t, err)
	evicted, err := follower.Evict(c.within(time.Minute), lease.EvictRequest{Key: "k", Epoch: 1, Mode: lease.EvictAtEnd, By: "ops"})
	if err != nil || !evicted.Record.Evicted || evicted.Record.LeaseUntil != result.Record.LeaseUntil {
		t.Fatalf("Evict() = %+v, %v, want an evicted lease with the same expiry", evicted, err)
	}
	if lost, ok := errors.AsType[*lease.LostError](renewOnce(c, follower)); !ok || !lost.Record.Evicted {
		t.Errorf("Renew() = %v, want an evicted lease", lost)
	}
	if outcomes, err := follower.Retire(c.within(time.Minute), lease.RetireRequest{Keys: []string{"k"}, Mode: lease.RetireFree}); err != nil || lease.CodeOf(outcomes[0].Err) != lease.CodeHeld {
		t.Errorf("Retire() of a held key = %v, %v, want LEASE_HELD", outcomes, err)
	}
	_, err = follower.Evict(c.within(time.Minute), lease.EvictRequest{Key: "k", Epoch: 1, Mode: lease.EvictNow})
	require.NoError(t, err)
	outcomes, err := follower.Retire(c.within(time.Minute), lease.RetireRequest{Keys: []string{"k", "", "never"}, Mode: lease.RetireFree, By: "ops"})
	if err != nil || outcomes[0].Err != nil || !outcomes[0].Result.Changed || lease.CodeOf(outcomes[1].Err) != lease.CodeInvalid || outcomes[2].Err != nil || outcomes[2].Result.Changed {
		t.Fatalf("Retire() = %+v, %v, want changed, invalid, unchanged", outcomes, err)
	}
	var kinds []lease.EventKind
	for update, err := range follower.Watch(c.within(time.Minute), lease.WatchRequest{Key: "k", After: begin}) {
		require.NoError(t, err)
		for _, e := range update.Events {
			kinds = append(kinds, e.Kind)
			if wantBy := map[int]string{2: "ops", 4: "ops"}[len(kinds)]; e.By != wantBy {
				t.Errorf("%v by %q, want %q", e.Kind, e.By, wantBy)
			}
		}
		if len(kinds) >= 4 {
			break
		}
	}
	if fmt.Sprint(kinds) != "[acquired evicted evicted retired]" {
		t.Errorf("events = %v, want acquired, evicted twice, retired", kinds)
	}
	page, err := follower.History(c.within(time.Minute), lease.HistoryRequest{})
	if err != nil || len(page.Entries) != 1 || page.Entries[0].Op != lease.OpRetire || page.Entries[0].By != "ops" {
		t.Errorf("History() = %+v, %v, want only the retirement", page, err)
	}
	granted, err := follower.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute})
	require.NoError(t, err)
	require.EqualValues(t, 2, granted.Record.Epoch, "a retired epoch is not reused")
}

func renewOnce(c *cluster, client *client.Client) error {
	_, err := client.Renew(c.within(time.Minute), lease.RenewRequest{Key: "k", Owner: "o", Epoch: 1, TTL: time.Minute})
	return err
}

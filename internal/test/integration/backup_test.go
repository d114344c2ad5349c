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

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node/backup"
)

// Every node saves a backup with all that was acknowledged before, and a new cluster is restored
// from it, though its leader changes meanwhile.
func TestBackupAndRestore(t *testing.T) {
	// Not parallel: its writes take all the CPU they get, and other clusters would lose their leaders.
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
		s, err := backup.Save(path, func(w io.Writer) error { return old.only(i).Backup(old.within(time.Minute), w) })
		if err != nil || s.Keys != uint64(i+1) || s.Node != old.Peers[i].ID {
			t.Fatalf("from %s: %+v, %v", old.Peers[i].ID, s, err)
		}
	}
	// With more bytes than one step has.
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
	if _, err := backup.Save(path, func(w io.Writer) error { return writer.Backup(old.within(time.Minute), w) }); err != nil {
		t.Fatal(err)
	}

	c := startCluster(t, 3)
	holdOff, now := time.Duration(0), time.Now()
	restore, err := backup.Prepare(path, backup.Options{HoldOff: &holdOff, Now: now})
	if err != nil || restore.Keys != keys+3 {
		t.Fatalf("%+v, %v", restore, err)
	}
	steps := 0
	broken := errors.New("broken off")
	via := interrupted{c.dial(), func() error {
		switch steps++; steps {
		case 2:
			l := c.leader()
			c.Stop(l)
			c.Start(l)
		case 3:
			return broken
		}
		return nil
	}}
	if _, err := restore.Run(c.within(time.Minute), via, func(lease.RestoreProgress) {}); !errors.Is(err, broken) {
		t.Fatalf("broken off: %v", err)
	}
	if _, err := c.dial().Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "new", Owner: "o", TTL: time.Second}); lease.CodeOf(err) != lease.CodeRestoring {
		t.Errorf("granted meanwhile: %v", err)
	}
	if err := c.dial().Backup(c.within(time.Minute), io.Discard); lease.CodeOf(err) != lease.CodeRestoring {
		t.Errorf("a backup without the missing keys: %v", err)
	}
	progress, err := restore.Run(c.within(time.Minute), c.dial(), func(lease.RestoreProgress) {})
	if err != nil || !progress.Finished || progress.Keys != keys+3 {
		t.Fatalf("%+v, %v", progress, err)
	}
	for _, key := range []string{"key-0239", "new"} {
		result, err := c.dial().Acquire(c.within(time.Minute), lease.AcquireRequest{Key: key, Owner: "o", TTL: time.Second})
		if want := uint64(now.UnixMicro()) + 1; err != nil || result.Record.Epoch != want {
			t.Errorf("%s: epoch %d, %v; want %d", key, result.Record.Epoch, err, want)
		}
	}
}

// interrupted is a cluster that calls before ahead of each step.
type interrupted struct {
	*client.Client
	before func() error
}

func (i interrupted) Restore(ctx context.Context, step []byte) (lease.RestoreProgress, error) {
	if err := i.before(); err != nil {
		return lease.RestoreProgress{}, err
	}
	return i.Client.Restore(ctx, step)
}

// A client that stops reading a backup costs its node a file, until the client ends. Meanwhile that
// node makes no other backup, and the next node does.
func TestOneBackupAtATime(t *testing.T) {
	// Not parallel: its writes take all the CPU they get, and other clusters would lose their leaders.
	c := startCluster(t, 3)
	client := c.dial()
	var writers sync.WaitGroup
	for i := range 300 { // more than a connection takes without a reader
		writers.Go(func() { // at once, so that they share entries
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
	go func() { first <- c.only(0).Backup(c.within(time.Minute), writer) }()
	if _, err := reader.Read(make([]byte, 1)); err != nil { // now it waits for this reader
		t.Fatal(err)
	}
	second, err := leasepb.NewClusterServiceClient(c.raw(0)).Backup(c.within(time.Minute), &leasepb.BackupRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := second.Recv(); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("a second backup of the node: %v", err)
	}
	if err := client.Backup(c.within(time.Minute), io.Discard); err != nil {
		t.Errorf("a backup of any node: %v", err)
	}
	_ = reader.CloseWithError(io.ErrClosedPipe)
	if err := <-first; !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("the first: %v", err)
	}
	c.eventually("the file is gone", func(context.Context) bool {
		_, err := os.Stat(filepath.Join(c.Config(0).DataDir, "backup.tmp"))
		return errors.Is(err, os.ErrNotExist)
	})
}

// What operators do goes through any node, and is seen by those who watch.
func TestEvictAndRetire(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	follower := c.follow()
	begin := c.here(follower)
	result, err := follower.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	evicted, err := follower.Evict(c.within(time.Minute), lease.EvictRequest{Key: "k", Epoch: 1, Mode: lease.EvictAtEnd, By: "ops"})
	if err != nil || !evicted.Record.Evicted || evicted.Record.LeaseUntil != result.Record.LeaseUntil {
		t.Fatalf("%+v, %v", evicted, err)
	}
	if lost, ok := errors.AsType[*lease.LostError](renewOnce(c, follower)); !ok || !lost.Record.Evicted {
		t.Errorf("renewed: %v", lost)
	}
	if outcomes, err := follower.Retire(c.within(time.Minute), lease.RetireRequest{Keys: []string{"k"}, Mode: lease.RetireFree}); err != nil || lease.CodeOf(outcomes[0].Err) != lease.CodeHeld {
		t.Errorf("retired while held: %v, %v", outcomes, err)
	}
	if _, err := follower.Evict(c.within(time.Minute), lease.EvictRequest{Key: "k", Epoch: 1, Mode: lease.EvictNow}); err != nil {
		t.Fatal(err)
	}
	outcomes, err := follower.Retire(c.within(time.Minute), lease.RetireRequest{Keys: []string{"k", "", "never"}, Mode: lease.RetireFree, By: "ops"})
	if err != nil || outcomes[0].Err != nil || !outcomes[0].Result.Changed || lease.CodeOf(outcomes[1].Err) != lease.CodeInvalid || outcomes[2].Err != nil || outcomes[2].Result.Changed {
		t.Fatalf("%+v, %v", outcomes, err)
	}
	var kinds []lease.EventKind
	for update, err := range follower.Watch(c.within(time.Minute), lease.WatchRequest{Key: "k", After: begin}) {
		if err != nil {
			t.Fatal(err)
		}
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
		t.Errorf("seen: %v", kinds)
	}
	page, err := follower.History(c.within(time.Minute), lease.HistoryRequest{})
	if err != nil || len(page.Entries) != 1 || page.Entries[0].Op != lease.OpRetire || page.Entries[0].By != "ops" {
		t.Errorf("history: %+v, %v", page, err)
	}
}

func renewOnce(c *cluster, client *client.Client) error {
	_, err := client.Renew(c.within(time.Minute), lease.RenewRequest{Key: "k", Owner: "o", Epoch: 1, TTL: time.Minute})
	return err
}

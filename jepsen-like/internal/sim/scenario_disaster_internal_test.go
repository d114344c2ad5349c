package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/admin/backup"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// This scenario loses a whole cluster, and restores its backup into a new one. A restore uploads the backup
// in several requests, called steps. It is followed by a hold-off, in which the new cluster grants nothing,
// so that the leases of the lost one can expire.

// disaster is a permanently lost cluster and its replacement.
type disaster struct {
	*tracked          // the lost cluster, with the epochs and leases that it has granted
	path     string   // of the backup
	after    *tracked // the replacement
}

// A backup is restored while holders of the lost cluster still have valid leases. Leases must not overlap and
// no epoch may be reused, even for keys that were created, granted or retired after the backup, or granted by
// a previous restore of it.
func TestRestorePreservesExclusionAndEpochs(t *testing.T) {
	for node := range testsize.Pick(4, 1) { // 0 to 2 save the backup from that node, and 3 from any node
		t.Run(fmt.Sprint(node), func(t *testing.T) {
			runScenario(t, threeNodes, noSetup, func(s *scenario) {
				lost, closeClient := track(s)
				defer closeClient()
				d := &disaster{tracked: lost, path: filepath.Join(t.TempDir(), "backup")}
				// This holder's leases stay valid for up to 90 s after the cluster is lost.
				h, cleanup := s.newHolder(h1, 90*time.Second)
				defer cleanup()
				d.populate(h, node)
				for i := range s.machines {
					_ = s.Kill(i)
				}
				d.rebuild()
				d.rebuild() // the new cluster is lost, too, and there is no other backup
			})
		})
	}
}

// populate grants some keys, saves a backup from node, and then grants more keys.
//
// acquireAndRelease(key, n) uses up n epochs of a key. hold acquires a key with h, and keeps the lease in d.held. Both
// record the key's highest epoch in d.epochs.
func (d *disaster) populate(h *holder.Holder, node int) {
	d.t.Helper()
	for i := range 80 { // more than one step of a restore
		d.acquireAndRelease(fmt.Sprintf("many/%02d", i), 1)
	}
	d.acquireAndRelease("again", 3)
	d.acquireAndRelease("retired", 2)
	d.hold(h, "held/before")

	endpoints := d.Endpoints()
	if node < len(endpoints) {
		endpoints = endpoints[node : node+1]
	}
	from, err := client.Dial(endpoints, client.WithFixedEndpoints(), client.WithDialer(d.dialFrom(plainClientHost)))
	require.NoError(d.t, err)
	defer from.Close()
	ctx, cancel := withTimeout(time.Minute)
	defer cancel()
	_, err = backup.Save(d.path, func(w io.Writer) error { return from.Backup(ctx, w) })
	require.NoError(d.t, err)

	// The backup knows nothing of what follows. "again" reaches epoch 5, and is retired, which deletes its record. Keys
	// without a record then start at epoch 6, so "retired" reaches 7, although the backup has it at 2.
	d.acquireAndRelease("again", 2)
	outcomes, err := d.client.Retire(ctx, lease.RetireRequest{
		Keys: []string{"again", "retired"},
		Mode: lease.RetireFree,
	})
	if err != nil || outcomes[0].Err != nil || outcomes[1].Err != nil {
		d.t.Fatal(outcomes, err)
	}
	d.acquireAndRelease("retired", 2) // at epochs after those of "again"
	d.acquireAndRelease("late", 1)
	d.hold(h, "held/late")
}

// rebuild restores the backup into a new cluster, and acquires all keys there.
func (d *disaster) rebuild() {
	c, err := NewCluster(Config{
		Seed:    d.seed + 1,
		Nodes:   3,
		Holders: 2,
		Tuning:  raftnet.DefaultTuning(),
		Dir:     d.options.Dir,
	})
	require.NoError(d.t, err)
	after := &scenario{Cluster: c, t: d.t}
	defer after.end()
	after.dialNodes()
	c.StartAll()
	var closeClient func()
	d.after, closeClient = track(after)
	defer closeClient()

	// A restore must be dated later than its backup. The simulated nodes' wall clocks are hours off, so add a day.
	restore, err := backup.Prepare(d.path, backup.Options{Now: time.Now().Add(24 * time.Hour)})
	require.NoError(d.t, err)
	// waited gets the result of a holder that starts to wait for a key in the middle of the restore.
	var waited <-chan error
	for steps, done := 1, false; !done; steps++ {
		// Interrupt the first attempt after one step, the second after two, and so on, until one finishes. At each
		// interruption, the leader crashes, and the step's response is lost.
		interrupting := &interruptingClient{Client: d.after.client, stepsLeft: steps, interrupt: func() {
			leader := d.after.awaitLeader()
			_ = c.Kill(leader)
			d.after.awaitLeaderOtherThan(leader)
			_ = c.Start(leader)
		}}
		ctx, cancel := withTimeout(time.Minute)
		progress, err := restore.Run(ctx, interrupting, func(lease.RestoreProgress) {})
		cancel()
		done = err == nil && progress.Finished
		if !done && !errors.Is(err, errInterrupted) {
			d.t.Fatal(err)
		}
		d.tryAcquireAll()  // no grant in the middle of the restore may conflict either
		if waited == nil { // after the first attempt
			waited = d.after.waitFor("waited")
		}
	}
	d.awaitEndOfHoldOff(waited)
	d.checkRestoredEvents(restore.Keys)
}

// awaitEndOfHoldOff waits until all keys are granted. The holder that has been waiting must then get its key too.
func (d *disaster) awaitEndOfHoldOff(waited <-chan error) {
	for began := time.Now(); !d.tryAcquireAll(); time.Sleep(time.Second) {
		if time.Since(began) > 2*time.Minute {
			d.t.Fatal("the hold-off of 90 s does not end")
		}
	}
	select {
	case err := <-waited:
		if err != nil {
			d.t.Errorf("Await() during the restore: %v", err)
		}
	case <-time.After(10 * time.Second):
		d.t.Error("Await() is still blocked after the hold-off")
	}
}

// waitFor starts a holder that waits for key during the restore.
func (k *tracked) waitFor(key string) <-chan error {
	waited := make(chan error, 1)
	h, cleanup := k.newHolder(h2, 10*time.Second)
	k.wg.Go(func() {
		defer cleanup()
		ctx, cancel := withTimeout(10 * time.Minute)
		defer cancel()
		_, err := h.Await(ctx, key)
		waited <- err
	})
	return waited
}

var errInterrupted = errors.New("interrupted")

// interruptingClient interrupts a restore after a number of steps.
type interruptingClient struct {
	*client.Client
	stepsLeft int
	interrupt func()
}

func (b *interruptingClient) Restore(ctx context.Context, step []byte) (lease.RestoreProgress, error) {
	progress, err := b.Client.Restore(ctx, step)
	b.stepsLeft--
	if b.stepsLeft == 0 && err == nil {
		b.interrupt()
		return lease.RestoreProgress{}, errInterrupted
	}
	return progress, err
}

// tryAcquireAll tries to acquire each key of the lost cluster from the new one, and checks every grant
// against the old epochs and leases. It returns false at the first rejection, as during the hold-off.
func (d *disaster) tryAcquireAll() bool {
	leader := d.after.awaitLeader()
	for key, oldEpoch := range d.epochs {
		a, err := d.after.acquire(leader, key, "next", time.Hour)
		switch {
		case lease.CodeOf(err) == lease.CodeHeld: // acquired by an earlier call
			continue
		case err != nil:
			return false
		}
		if a.Record.Epoch <= oldEpoch {
			d.reportViolation("epochs", "%s is granted at epoch %d, after %d of the lost cluster",
				key, a.Record.Epoch, oldEpoch)
		}
		d.epochs[key] = a.Record.Epoch
		for _, l := range d.held {
			if l.Key() == key && l.Held() {
				d.reportViolation("exclusion", "%s is granted while a holder of the lost cluster has it for another %v",
					key, l.Remaining())
			}
		}
	}
	return true
}

// checkRestoredEvents checks that a watcher receives one event per restored key. The interrupted attempts must not have
// restored a key twice.
func (d *disaster) checkRestoredEvents(keys uint64) {
	ctx, cancel := withTimeout(time.Minute)
	defer cancel()
	status, err := d.after.client.Status(ctx)
	require.NoError(d.t, err)
	restored := map[string]int{}
	for u, err := range d.after.client.Watch(ctx, lease.WatchRequest{
		After: lease.Position{ClusterID: status.ClusterID, Index: 1},
	}) {
		require.NoError(d.t, err)
		for _, e := range u.Events {
			if e.Kind == lease.Restored {
				restored[e.Record.Key]++
			}
			// A key's count is checked at its later events, such as the acquire by tryAcquireAll.
			if e.Kind != lease.Restored && restored[e.Record.Key] > 1 {
				d.t.Errorf("%s was restored %d times, want once", e.Record.Key, restored[e.Record.Key])
			}
		}
		if len(u.Events) == 0 {
			break // caught up
		}
	}
	if uint64(len(restored)) != keys {
		d.t.Errorf("the watcher saw %d restored keys, want %d", len(restored), keys)
	}
}

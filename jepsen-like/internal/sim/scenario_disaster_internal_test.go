package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node/backup"
	"github.com/leasenode/leasenode/raftnet"
)

// disaster is a cluster that is lost for good, and the one that takes its place.
type disaster struct {
	*tracked // the lost one
	path     string
	after    *tracked
}

// A cluster is restored from a backup while holders of the lost one still run until their own
// clocks say stop. Nobody holds a key together with one of them, and no token comes twice: not of
// a key that was granted again since the backup, nor of one that was first granted since, nor of
// one that was retired and granted again, nor of the cluster that was restored from it before.
func TestADisaster(t *testing.T) {
	notShort(t)
	for node := range 4 { // the backup is of one node, or of the first that answers
		t.Run(fmt.Sprint(node), func(t *testing.T) {
			play(t, 3, nil, func(s *stage) {
				lost, closeClient := track(s)
				defer closeClient()
				d := &disaster{tracked: lost, path: filepath.Join(t.TempDir(), "backup")}
				h, shut := s.holder(0, 90*time.Second)
				defer shut()
				d.live(h, node)
				for i := range s.machines {
					_ = s.Kill(i)
				}
				d.rebuild()
				d.rebuild() // the new cluster is lost, too, and there is no other backup
			})
		})
	}
}

// live has the cluster grant keys before and after the backup, which is of a node.
func (d *disaster) live(h *holder.Holder, node int) {
	d.t.Helper()
	for i := range 80 { // more than one step of a restore
		d.grant(fmt.Sprintf("many/%02d", i), 1)
	}
	d.grant("again", 3)
	d.grant("retired", 2)
	d.hold(h, "held/before")
	endpoints := d.Endpoints()
	if node < len(endpoints) {
		endpoints = endpoints[node : node+1]
	}
	from, err := client.Dial(endpoints, client.WithFixedEndpoints(), client.WithDialer(d.dialFrom(outside)))
	if err != nil {
		d.t.Fatal(err)
	}
	defer from.Close()
	ctx, cancel := within(time.Minute)
	defer cancel()
	if _, err := backup.Save(d.path, func(w io.Writer) error { return from.Backup(ctx, w) }); err != nil {
		d.t.Fatal(err)
	}
	d.grant("again", 2)
	outcomes, err := d.client.Retire(ctx, lease.RetireRequest{Keys: []string{"again", "retired"}, Mode: lease.RetireFree})
	if err != nil || outcomes[0].Err != nil || outcomes[1].Err != nil {
		d.t.Fatal(outcomes, err)
	}
	d.grant("retired", 2) // at epochs after those of "again"
	d.grant("late", 1)
	d.hold(h, "held/late")
}

// rebuild restores the backup into a new cluster, and has all keys be granted there.
func (d *disaster) rebuild() {
	c, err := NewCluster(Config{Seed: d.seed + 1, Nodes: 3, Holders: 2, Tuning: raftnet.DefaultTuning(), Dir: d.options.Dir})
	if err != nil {
		d.t.Fatal(err)
	}
	after := &stage{Cluster: c, t: d.t}
	defer after.end()
	after.dialNodes()
	c.StartAll()
	var closeClient func()
	d.after, closeClient = track(after)
	defer closeClient()
	// Each bubble begins at the same time, and a restore comes later than its backup.
	restore, err := backup.Prepare(d.path, backup.Options{Now: time.Now().Add(24 * time.Hour)})
	if err != nil {
		d.t.Fatal(err)
	}
	var waited <-chan error
	for broken, done := 1, false; !done; broken++ {
		// Ever later steps are done, and the answer is lost with the leader.
		via := &breaking{Client: d.after.client, after: broken, broken: func() {
			leader := d.after.leader()
			_ = c.Kill(leader)
			d.after.leader(leader)
			_ = c.Start(leader)
		}}
		ctx, cancel := within(time.Minute)
		progress, err := restore.Run(ctx, via, func(lease.RestoreProgress) {})
		cancel()
		if done = err == nil && progress.Finished; !done && !errors.Is(err, errBroken) {
			d.t.Fatal(err)
		}
		if d.contend(); waited == nil {
			waited = d.after.waitFor("waited")
		}
	}
	for began := time.Now(); !d.contend(); time.Sleep(time.Second) {
		if time.Since(began) > 2*time.Minute {
			d.t.Fatal("the hold-off of 90 s does not end")
		}
	}
	select {
	case err := <-waited:
		if err != nil {
			d.t.Errorf("who waited through the restore: %v", err)
		}
	case <-time.After(10 * time.Second):
		d.t.Error("who waited through the restore still waits")
	}
	d.restored(restore.Keys)
}

// waitFor has a holder of the new cluster wait for a key while the backup is restored.
func (k *tracked) waitFor(key string) <-chan error {
	waited := make(chan error, 1)
	h, shut := k.holder(1, 10*time.Second)
	k.joined.Go(func() {
		defer shut()
		ctx, cancel := within(10 * time.Minute)
		defer cancel()
		_, err := h.Await(ctx, key)
		waited <- err
	})
	return waited
}

var errBroken = errors.New("broken off")

// breaking breaks a restore off after some steps.
type breaking struct {
	*client.Client
	after  int
	broken func()
}

func (b *breaking) Restore(ctx context.Context, step []byte) (lease.RestoreProgress, error) {
	progress, err := b.Client.Restore(ctx, step)
	if b.after--; b.after == 0 && err == nil {
		b.broken()
		return lease.RestoreProgress{}, errBroken
	}
	return progress, err
}

// contend asks the new cluster for all keys, in any order, until one is refused. It reports
// whether all were granted by now.
func (d *disaster) contend() bool {
	leader := d.after.leader()
	for key, token := range d.tokens {
		a, err := d.after.acquire(leader, key, "next", time.Hour)
		switch {
		case lease.CodeOf(err) == lease.CodeHeld: // by this
			continue
		case err != nil:
			return false
		}
		if a.Record.Epoch <= token {
			d.caught("epochs", "%s is granted at epoch %d, after %d of the lost cluster", key, a.Record.Epoch, token)
		}
		d.tokens[key] = a.Record.Epoch
		for _, l := range d.held {
			if l.Key() == key && l.Held() {
				d.caught("exclusion", "%s is granted while a holder of the lost cluster has it for another %v", key, l.Remaining())
			}
		}
	}
	return true
}

// restored looks whether watchers are told of each key that was restored, once.
func (d *disaster) restored(keys uint64) {
	ctx, cancel := within(time.Minute)
	defer cancel()
	status, err := d.after.client.Status(ctx)
	if err != nil {
		d.t.Fatal(err)
	}
	restored := map[string]int{}
	for u, err := range d.after.client.Watch(ctx, lease.WatchRequest{After: lease.Position{ClusterID: status.ClusterID, Index: 1}}) {
		if err != nil {
			d.t.Fatal(err)
		}
		for _, e := range u.Events {
			if e.Kind == lease.Restored {
				restored[e.Record.Key]++
			}
			if e.Kind != lease.Restored && restored[e.Record.Key] > 1 {
				d.t.Errorf("%s was restored %d times", e.Record.Key, restored[e.Record.Key])
			}
		}
		if len(u.Events) == 0 {
			break // it has told everything
		}
	}
	if uint64(len(restored)) != keys {
		d.t.Errorf("watchers are told of %d restored keys, and there are %d", len(restored), keys)
	}
}

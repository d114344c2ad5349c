package sim

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/jepsen-like/history"
	"github.com/leasenode/leasenode/lease"
)

const (
	// backupPause is the mean of the pauses between two backups, backupTimeout bounds one.
	backupPause   = 4 * time.Second
	backupTimeout = 10 * time.Second
)

// saveBackups saves backups of any node until ctx ends, and records what is in each. It returns an
// error if a backup that a node has called complete is not intact.
func (r *runner) saveBackups(ctx context.Context) error {
	random := rand.New(rand.NewPCG(r.seed, 0x6261636b757073))
	for n := 1; sleep(ctx, time.Duration(random.Int64N(int64(2*backupPause)))) == nil; n++ {
		from, asked := r.clients[random.IntN(len(r.clients))], r.cluster.Now()
		var file bytes.Buffer
		timed, cancel := context.WithTimeout(ctx, backupTimeout)
		err := from.Backup(timed, &file)
		cancel()
		if err != nil {
			continue // faults are there to prevent it
		}
		var records []lease.Record
		saved, err := fsm.ReadBackup(&file, func(r lease.Record) error {
			records = append(records, r)
			return nil
		})
		if err != nil {
			return fmt.Errorf("a backup that was answered as complete: %w", err)
		}
		r.recordBackup(fmt.Sprintf("backup-%d", n), asked, saved, records)
	}
	return nil
}

// recordBackup records a backup as a watcher that was told a listing.
func (r *runner) recordBackup(name string, asked time.Duration, b fsm.Backup, records []lease.Record) {
	lines := []history.Watched{
		{Mark: history.WatchBegan, When: asked},
		{Mark: history.WatchSaved, Index: b.Digest.Index, At: lease.InstantOfMillis(b.Now.Millis())},
	}
	for _, record := range records {
		lines = append(lines, history.Watched{
			Mark: history.WatchListed, Key: record.Key, Owner: record.Owner, Epoch: record.Epoch, LeaseUntil: record.LeaseUntil, Floor: record.ForgottenAtEpoch, Evicted: record.Evicted,
		})
	}
	for i, line := range lines {
		line.Watcher, line.Seq, line.Node = name, i+1, b.Node
		if i > 0 {
			line.When = r.cluster.Now()
		}
		r.recorder.AddWatched(line)
	}
}

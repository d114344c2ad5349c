package sim

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

const (
	// backupPause is the mean delay between backups.
	backupPause   = 4 * time.Second
	backupTimeout = 10 * time.Second
)

// saveBackups saves backups of any node until ctx ends, and records what is in each. A backup that a
// node reports as complete must be intact.
func (r *runner) saveBackups(ctx context.Context) {
	random := rand.New(rand.NewPCG(r.seed, 0x6261636b757073))
	for n := 1; sleep(ctx, upTo(random, 2*backupPause)) == nil; n++ {
		from := r.clients[random.IntN(len(r.clients))]
		requested := r.cluster.Now()
		var file bytes.Buffer
		timed, cancel := context.WithTimeout(ctx, backupTimeout)
		err := from.Backup(timed, &file)
		cancel()
		if err != nil {
			continue // expected during faults
		}
		var records []lease.Record
		saved, err := fsm.ReadBackup(bytes.NewReader(file.Bytes()), func(r lease.Record) error {
			records = append(records, r)
			return nil
		})
		intact := r.passes(failedBackup, err)
		if intact {
			r.recordBackup(fmt.Sprintf("backup-%d", n), requested, saved, records)
			r.passes(failedBackup, rejectsCorruption(random, file.Bytes()))
		}
	}
}

// rejectsCorruption checks that a truncated copy of a backup, and copies with a flipped bit in their
// content, cannot be read.
func rejectsCorruption(random *rand.Rand, file []byte) error {
	unpacked, err := gzip.NewReader(bytes.NewReader(file))
	if err != nil {
		return err
	}
	content, err := io.ReadAll(unpacked)
	if err != nil {
		return err
	}

	packer, err := gzip.NewWriterLevel(nil, gzip.NoCompression)
	if err != nil {
		return err
	}
	copies := [][]byte{file[:random.IntN(len(file))]}
	for span := len(content); span > 16; span /= 2 { // the start has the most structure
		corrupt := slices.Clone(content)
		corrupt[random.IntN(span)] ^= 1 << random.IntN(8)
		var packed bytes.Buffer
		packer.Reset(&packed)
		_, _ = packer.Write(corrupt) // to memory
		_ = packer.Close()
		copies = append(copies, packed.Bytes())
	}

	for _, corrupt := range copies {
		if _, err := fsm.ReadBackup(bytes.NewReader(corrupt), func(lease.Record) error { return nil }); err == nil {
			return errors.New("a corrupt backup was accepted")
		}
	}
	return nil
}

// recordBackup records a backup as a watcher's listing.
func (r *runner) recordBackup(name string, requested time.Duration, b fsm.Backup, records []lease.Record) {
	lines := []history.Watched{
		{Mark: history.WatchBegan, When: requested},
		{Mark: history.WatchSaved, Index: b.Digest.Index, At: lease.InstantFromMillis(b.Now.Millis())},
	}
	for _, record := range records {
		lines = append(lines, history.WatchedRecord(history.WatchListed, record))
	}
	for i, line := range lines {
		line.Watcher = name
		line.Seq = i + 1
		line.Node = b.Node
		if i > 0 {
			line.When = r.cluster.Now()
		}
		r.recorder.AddWatched(line)
	}
}

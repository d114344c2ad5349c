package sim

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// This file is the workload that downloads backups during the faults. restore.go tests a restore after them.

const (
	// backupPause is the mean delay between backups.
	backupPause   = 4 * time.Second
	backupTimeout = 10 * time.Second
	// backupStream separates this workload's random numbers from the others of the same seed.
	backupStream = 0x6261636b757073
)

// saveBackups saves backups of any node until ctx ends, and records what is in each. A backup that a
// node reports as complete must be intact.
func (r *runner) saveBackups(ctx context.Context) {
	random := rand.New(rand.NewPCG(r.seed, backupStream))
	for n := 1; wakeup.Sleep(ctx, upTo(random, 2*backupPause)); n++ {
		from := r.nodeClients[random.IntN(len(r.nodeClients))]
		requested := r.cluster.Now()
		var file bytes.Buffer
		timed, cancel := context.WithTimeout(ctx, backupTimeout)
		err := downloadBackup(timed, from, &file)
		cancel()
		if err != nil {
			continue // expected during faults
		}
		var records []lease.Record
		saved, err := fsm.ReadBackup(bytes.NewReader(file.Bytes()), func(r lease.Record) error {
			records = append(records, r)
			return nil
		})
		intact := r.recordCheck(eventFailedBackup, err)
		if intact {
			r.recordBackup(fmt.Sprintf("backup-%d", n), requested, saved, records)
			r.recordCheck(eventFailedBackup, rejectsCorruption(random, file.Bytes()))
		}
	}
}

// downloadBackup writes a node's backup to w, in a version that this binary reads.
func downloadBackup(ctx context.Context, from *client.Client, w io.Writer) error {
	var file bytes.Buffer
	if err := from.Backup(ctx, &file); err != nil {
		return err
	}
	_, err := w.Write(asCurrentVersion(file.Bytes()))
	return err
}

// asCurrentVersion relabels a backup of nextVersion, which has the current format. An operator would read it with the
// upgraded binary, but the simulation upgrades only nodes. A corrupt backup stays corrupt.
func asCurrentVersion(file []byte) []byte {
	const versionAt, sumBytes = len("LEASEBAK"), 8
	content, err := gunzip(file)
	if err != nil || len(content) <= versionAt+sumBytes || content[versionAt] != nextVersion {
		return file
	}
	body, sum := content[:len(content)-sumBytes], content[len(content)-sumBytes:]
	if binary.BigEndian.Uint64(sum) != xxhash.Sum64(body) {
		return file
	}
	body[versionAt] = fsm.EntryVersion
	binary.BigEndian.PutUint64(sum, xxhash.Sum64(body))

	var packed bytes.Buffer
	packer := gzip.NewWriter(&packed)
	_, _ = packer.Write(content) // to memory
	_ = packer.Close()
	return packed.Bytes()
}

func gunzip(file []byte) ([]byte, error) {
	unpacked, err := gzip.NewReader(bytes.NewReader(file))
	if err != nil {
		return nil, err
	}
	return io.ReadAll(unpacked)
}

// rejectsCorruption checks that a truncated copy of a backup, and copies with a flipped bit in their
// content, cannot be read.
func rejectsCorruption(random *rand.Rand, file []byte) error {
	content, err := gunzip(file)
	if err != nil {
		return err
	}

	packer, err := gzip.NewWriterLevel(nil, gzip.NoCompression)
	if err != nil {
		return err
	}

	// The first copy is truncated.
	copies := [][]byte{file[:random.IntN(len(file))]}

	// Each other copy has one bit flipped within its first span bytes. span halves each time, so most flips
	// hit the start of the backup, which has the most structure. The copy is packed again, because gzip's
	// checksum would otherwise catch the flip before the backup's own checks do.
	for span := len(content); span > 16; span /= 2 {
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

// recordBackup adds a backup's records to the run's history. A watcher is a client that lists the records and
// then follows their changes, and package check already verifies such listings. So the backup is recorded as
// a watcher with the given name, which began at the time requested and only listed.
func (r *runner) recordBackup(name string, requested time.Duration, b fsm.Backup, records []lease.Record) {
	lines := []history.Watched{
		{Mark: history.WatchBegan, When: requested},
		{Mark: history.WatchSaved, Index: b.Digest.Index, At: protocol.InstantFromMillis(b.Now.Millis())},
	}
	for _, record := range records {
		lines = append(lines, history.WatchedRecord(history.WatchListed, record))
	}
	for i, line := range lines {
		line.Watcher = name
		line.Seq = i + 1
		line.Node = b.Node
		if i > 0 { // the first line has the time of the request
			line.When = r.cluster.Now()
		}
		r.recorder.AddWatched(line)
	}
}

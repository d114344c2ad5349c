package fsm

import (
	"bufio"
	"compress/flate"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// The permanent format of a backup: a gzip stream of
//
//	backup = magic version info frame... sum
//
// info is a frame of kind 0 with a [BackupInfo] as JSON. Everything else is as in a snapshot, so
// that the sum covers all.

const (
	backupMagic   = "LEASEBAK"
	backupVersion = 2
	frameInfo     = 0
)

// BackupInfo says where a backup comes from.
type BackupInfo struct {
	ClusterID string `json:"cluster_id"`
	// Node is the name of the node that has saved it.
	Node string `json:"node"`
	// Created is the wall time of that node.
	Created time.Time `json:"created"`
}

// WriteBackup writes the current state to w. Meanwhile the state file grows by what is applied,
// so w must not wait for a client. During a restore, when keys are still missing, the error is a
// [*lease.RestoringError].
func (f *FSM) WriteBackup(w io.Writer, info BackupInfo) error {
	about, err := json.Marshal(info)
	if err != nil {
		return fmt.Errorf("describing the backup: %w", err)
	}
	return f.scan(func(tx *readTx) error {
		if r := tx.meta.restore; r.id != "" && !r.finished {
			return &lease.RestoringError{}
		}
		return writeBackup(w, tx, about)
	})
}

func writeBackup(w io.Writer, tx *readTx, about []byte) error {
	packed, err := gzip.NewWriterLevel(w, gzip.BestSpeed)
	if err != nil {
		return fmt.Errorf("compressing the backup: %w", err)
	}
	frames := newFrameWriter(packed)
	frames.header(backupMagic, backupVersion)
	frames.frame(frameInfo, about)
	if err := frames.state(tx); err != nil {
		return fmt.Errorf("writing the backup: %w", err)
	}
	if err := packed.Close(); err != nil {
		return fmt.Errorf("writing the backup: %w", err)
	}
	return nil
}

// Backup describes a backup that was read and verified.
type Backup struct {
	BackupInfo
	Digest query.Digest
	// Now is the cluster clock.
	Now lease.Instant
	// Keys is the number of records, Held of those whose lease was not over.
	Keys, Held uint64
	// LowestEpoch and HighestEpoch are those of all records; 0 without any. BaseEpoch is the
	// epoch after which keys without a record began.
	LowestEpoch, HighestEpoch, BaseEpoch uint64
	// LongestTTL is the longest TTL that holders may still use: the longest ever granted, capped
	// at the max-ttl-ms setting, or that of a held lease if it is longer.
	LongestTTL time.Duration
	// HoldOff is what remained of the hold-off, if the cluster was itself restored from a backup.
	HoldOff  time.Duration
	Settings Settings
	// Predecessors are the clusters that the backup's cluster was restored from.
	Predecessors Predecessors
}

// CorruptBackupError means that a file is not a backup, or is damaged or truncated.
type CorruptBackupError struct{ Problem string }

func (e *CorruptBackupError) Error() string { return "it is not an intact backup: " + e.Problem }

// ReadBackup reads and verifies a whole backup, and calls each with every record, in the order of
// the keys. What it was called with counts only if the error is nil. Errors: those of source and
// each, [*CorruptBackupError], and [*UnknownSnapshotError] if a newer program has written it.
func ReadBackup(source io.Reader, each func(lease.Record) error) (Backup, error) {
	in := bufio.NewReaderSize(source, 64<<10)
	unpacked, err := gzip.NewReader(in)
	if err != nil {
		return Backup{}, asCorruptBackup(err)
	}
	r := newFrameReader(unpacked)
	l := &backupLoader{each: each}
	if err := l.read(r); err != nil {
		return Backup{}, asCorruptBackup(err)
	}
	return l.backup, nil
}

// asCorruptBackup gives an error about the content the type that callers look for.
func asCorruptBackup(err error) error {
	var snapshot *CorruptSnapshotError
	var packed flate.CorruptInputError
	switch {
	case errors.As(err, &snapshot):
		return &CorruptBackupError{Problem: fmt.Sprintf("byte %d of its content: %s", snapshot.Offset, snapshot.Problem)}
	case errors.Is(err, io.EOF):
		return &CorruptBackupError{Problem: "it is empty"}
	case errors.Is(err, io.ErrUnexpectedEOF):
		return &CorruptBackupError{Problem: "it is cut short"}
	case errors.Is(err, gzip.ErrHeader):
		return &CorruptBackupError{Problem: "it does not begin, or does not end, as a backup does"}
	case errors.Is(err, gzip.ErrChecksum), errors.As(err, &packed):
		return &CorruptBackupError{Problem: err.Error()}
	default:
		return err
	}
}

// backupLoader receives the content of a backup.
type backupLoader struct {
	backup Backup
	now    lease.Instant
	each   func(lease.Record) error
}

func (l *backupLoader) read(r *frameReader) error {
	if err := r.header(backupMagic, backupVersion); err != nil {
		return err
	}
	kind, payload, err := r.frame()
	if err != nil {
		return err
	}
	if kind != frameInfo {
		return r.corrupt("a frame of kind %d in place of the description", kind)
	}
	if err := json.Unmarshal(payload, &l.backup.BackupInfo); err != nil {
		return r.corrupt("the description: %v", err)
	}
	m, err := readState(r, l)
	if err != nil {
		return err
	}
	b := &l.backup
	b.Digest, b.Now, b.Keys, b.BaseEpoch, b.Settings = m.digest(), m.now, m.keys, m.base, m.settings
	b.LongestTTL = max(b.LongestTTL, min(m.longestTTL, m.settings.maxTTL()))
	b.HoldOff, _ = m.restoring()
	b.Predecessors = m.restore.predecessors
	return nil
}

// meta implements loader.
func (l *backupLoader) meta(m meta) error {
	if !m.opened {
		return &CorruptBackupError{Problem: "it is of a cluster that was never opened"}
	}
	l.now = m.now
	return nil
}

// put implements loader.
func (l *backupLoader) put(kind byte, key, value []byte) error {
	if kind != frameRecord {
		return nil
	}
	record := lease.Record{Key: string(key)}
	if err := decodeReadable(&record, string(value)); err != nil {
		return err
	}
	b := &l.backup
	if b.LowestEpoch == 0 || record.Epoch < b.LowestEpoch {
		b.LowestEpoch = record.Epoch
	}
	b.HighestEpoch = max(b.HighestEpoch, record.Epoch)
	if !record.ExpiredAt(l.now) {
		b.Held++
		// The whole TTL counts, not the time left: the lease can be renewed after the backup.
		held, err := decodeRecord(record.Key, string(value))
		if err != nil {
			return err
		}
		b.LongestTTL = max(b.LongestTTL, held.ttl())
	}
	return l.each(record)
}

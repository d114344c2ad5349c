package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/lease"
)

// backups serves backups of the node's state, one at a time.
type backups struct {
	node *Node
	busy atomic.Bool
	// latest is the Unix time of the last completed backup, or 0.
	latest atomic.Int64
}

const (
	// spoolName is the file in the data directory that buffers a backup while it is sent.
	spoolName = "backup.tmp"
	// latestName is the file that preserves the time of the last backup across restarts.
	latestName = "last-backup"
)

// openBackups deletes the temporary file that a crash may have left, and exports the time of the last backup as a
// metric.
func openBackups(n *Node) (*backups, error) {
	b := &backups{node: n}
	if err := os.Remove(b.path(spoolName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("delete leftover backup file: %w", err)
	}
	text, err := os.ReadFile(b.path(latestName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the time of the latest backup: %w", err)
	}
	if at, err := time.Parse(time.RFC3339, strings.TrimSpace(string(text))); err == nil {
		b.latest.Store(at.Unix())
	}
	err = n.deps.Registry.Register(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leasenode_backup_timestamp_seconds",
		Help: "Time of the last backup completed from this node in Unix seconds, or 0 if there was none.",
	}, func() float64 { return float64(b.latest.Load()) }))
	if err != nil {
		return nil, fmt.Errorf("register backup metric: %w", err)
	}
	return b, nil
}

func (b *backups) path(name string) string { return filepath.Join(b.node.cfg.DataDir, name) }

// save creates a backup, and calls send with a reader of it. The API calls it for "leasenode backup save".
//
// Writing a backup keeps a transaction open on the state, which a slow client must not prolong, and the state may
// be too large to buffer in memory. So a goroutine writes the backup to a temporary file at full speed, while send
// reads that file at the client's pace.
func (b *backups) save(ctx context.Context, send func(io.Reader) error) error {
	claimed := b.busy.CompareAndSwap(false, true)
	if !claimed {
		return &lease.ExhaustedError{Resource: "concurrent backups from this node", Limit: 1}
	}
	defer b.busy.Store(false)

	file, err := os.OpenFile(b.path(spoolName), os.O_CREATE|os.O_TRUNC|os.O_RDWR, 0o600)
	if err != nil {
		return fmt.Errorf("create temporary backup file: %w", err)
	}
	defer func() {
		_ = file.Close()
		_ = os.Remove(file.Name()) // also deleted at startup
	}()

	ctx, cancel := context.WithCancel(ctx)
	s := newSpool(ctx, file, b.node.stores.Full)
	writerDone := make(chan struct{})
	go func() {
		defer close(writerDone)
		now := b.node.deps.Clock.Wall().UTC()
		info := fsm.BackupInfo{ClusterID: b.node.identity.ClusterID(), Node: b.node.cfg.ID, Created: now}
		err := b.node.state.WriteBackup(s, info)
		s.finish(err)
	}()
	err = send(s)
	cancel() // stops the writer if send has given up early
	<-writerDone
	if err == nil {
		b.recordSuccess()
	}
	return err
}

// recordSuccess records the time of a completed backup.
func (b *backups) recordSuccess() {
	now := b.node.deps.Clock.Wall()
	b.latest.Store(now.Unix())
	if err := os.WriteFile(b.path(latestName), []byte(now.UTC().Format(time.RFC3339)+"\n"), 0o600); err != nil {
		b.node.deps.Logger.Warn("cannot persist the time of the last backup", "error", err)
	}
}

// spool is a file that one goroutine writes while another reads it. The writer never waits for the
// reader.
type spool struct {
	ctx  context.Context // cancels writes
	file *os.File
	full func() bool // whether the disk is almost full

	mu      sync.Mutex
	changed sync.Cond // on mu
	written int64     // bytes in the file
	endErr  error     // set by finish; io.EOF on success
	read    int64     // bytes that Read has returned; only the reader uses it
}

func newSpool(ctx context.Context, file *os.File, full func() bool) *spool {
	s := &spool{ctx: ctx, file: file, full: full}
	s.changed.L = &s.mu
	return s
}

// errDiskFull means that a backup would use disk space that the node needs.
var errDiskFull = errors.New("the node's disk is almost full")

// Write implements io.Writer.
func (s *spool) Write(b []byte) (int, error) {
	if err := s.ctx.Err(); err != nil {
		return 0, err
	}
	if s.full() {
		return 0, errDiskFull
	}
	n, err := s.file.WriteAt(b, s.written) // s.written needs no lock here, since only Write changes it
	s.mu.Lock()
	defer s.mu.Unlock()
	s.written += int64(n)
	s.changed.Broadcast()
	return n, err
}

// finish marks the end of the data. The reader then gets err, or io.EOF if err is nil.
func (s *spool) finish(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endErr = err
	if err == nil {
		s.endErr = io.EOF
	}
	s.changed.Broadcast()
}

// Read implements io.Reader. It waits for the writer.
func (s *spool) Read(b []byte) (int, error) {
	s.mu.Lock()
	for s.read == s.written && s.endErr == nil {
		s.changed.Wait()
	}
	left := s.written - s.read
	endErr := s.endErr
	s.mu.Unlock()
	if left == 0 {
		return 0, endErr
	}
	n, err := s.file.ReadAt(b[:min(int64(len(b)), left)], s.read)
	s.read += int64(n)
	return n, err
}

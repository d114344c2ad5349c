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
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/lease"
)

// backups makes backups of the state of a node, one at a time.
type backups struct {
	node *Node
	busy atomic.Bool
	// latest is when a client last got a whole backup, as a wall time in seconds; 0 for never.
	latest atomic.Int64
}

const (
	// spoolName is the file in the data directory that has a backup while it is sent.
	spoolName = "backup.tmp"
	// latestName is the file with the time of the latest backup, so that a restart does not make
	// it look as if there was none.
	latestName = "last-backup"
)

func openBackups(n *Node) (*backups, error) {
	b := &backups{node: n}
	if err := os.Remove(b.path(spoolName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("delete what is left of a backup: %w", err)
	}
	text, err := os.ReadFile(b.path(latestName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the time of the latest backup: %w", err)
	}
	if at, err := time.Parse(time.RFC3339, strings.TrimSpace(string(text))); err == nil {
		b.latest.Store(at.Unix())
	}
	err = n.parts.Registry.Register(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "leasenode_backup_timestamp_seconds",
		Help: "Wall time at which a client last got a whole backup from this node, in seconds since 1970; 0 for never.",
	}, func() float64 { return float64(b.latest.Load()) }))
	if err != nil {
		return nil, fmt.Errorf("register the metric of backups: %w", err)
	}
	return b, nil
}

func (b *backups) path(name string) string { return filepath.Join(b.node.cfg.DataDir, name) }

// save writes the state to a file, and calls send with what is in it while it grows. So a slow
// client does not hold the state, and a large state needs no memory.
func (b *backups) save(ctx context.Context, send func(io.Reader) error) error {
	if !b.busy.CompareAndSwap(false, true) {
		return &lease.ExhaustedError{Resource: "backups at once from this node", Limit: 1}
	}
	defer b.busy.Store(false)
	file, err := os.OpenFile(b.path(spoolName), os.O_CREATE|os.O_TRUNC|os.O_RDWR, 0o600)
	if err != nil {
		return fmt.Errorf("create the file for a backup: %w", err)
	}
	defer func() { _ = errors.Join(file.Close(), os.Remove(file.Name())) }() // the next start deletes it, too
	ctx, cancel := context.WithCancel(ctx)
	s := newSpool(ctx, file, b.node.stores.Full)
	written := make(chan struct{})
	go func() {
		defer close(written)
		now := b.node.parts.Clock.Wall().UTC()
		s.finish(b.node.state.WriteBackup(s, fsm.BackupInfo{ClusterID: b.node.identity.ClusterID(), Node: b.node.cfg.ID, Created: now}))
	}()
	err = send(s)
	cancel()
	<-written
	if err == nil {
		b.noteSaved()
	}
	return err
}

// noteSaved records that a client has a backup.
func (b *backups) noteSaved() {
	now := b.node.parts.Clock.Wall()
	b.latest.Store(now.Unix())
	if err := os.WriteFile(b.path(latestName), []byte(now.UTC().Format(time.RFC3339)+"\n"), 0o600); err != nil {
		b.node.parts.Logger.Warn("cannot write the time of the latest backup; after a restart it is not known", "error", err)
	}
}

package tenantdb

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"sync"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// A kept copy is a database that stays in TMPDIR because the store lacks its data: the store has lost it, or an [Edit]
// has failed. It may be the only copy, so nothing deletes it except the erasure of its tenant.

// label says whose data a kept copy has. Services of several clusters can share a directory, and have the same keys.
type label struct {
	Key string `json:"key"`
	// Generation and Epoch are the latest that have written to the copy.
	Generation uint64 `json:"generation"`
	Epoch      uint64 `json:"epoch"`
	// These are from the binding.
	Cluster  string `json:"cluster"`
	Store    string `json:"store"`
	Location string `json:"location"`
}

func (t tenant) writeLabel(dir local.Dir, latest catalog.Epoch) error {
	b := t.store.bound
	text, _ := json.Marshal(label{
		Key: t.key, Generation: latest.Generation, Epoch: latest.Lease,
		Cluster: b.binding.Cluster, Store: b.Store, Location: b.Location,
	})
	return dir.SetLabel(append(text, '\n'))
}

// readLabel returns the zero value if the copy has none.
func readLabel(dir local.Dir) (l label) {
	text, err := dir.Label()
	if err != nil || json.Unmarshal(text, &l) != nil {
		return label{}
	}
	return l
}

// isErased reports whether a cluster's floor for the key covers the copy. p needs only the cluster's side.
func (l label) isErased(p pairing, floor uint64) bool {
	if l.Cluster == p.cluster {
		// The epochs of an earlier generation are those of another cluster, so any floor covers them.
		return l.Epoch <= floor || (floor > 0 && l.Generation < p.record.Generation)
	}
	// The cluster may have replaced that of the copy. One that is only a rehearsal has not adopted the copy's store.
	b := p.record
	hasAdopted := b.Cluster == p.cluster && b.Adopting == "" && b.Location == l.Location
	isSameStore := b.Store == l.Store || b.Generation > l.Generation
	latest := catalog.Epoch{Generation: l.Generation, Lease: l.Epoch}
	return hasAdopted && isSameStore && !latest.After(b.epoch(floor))
}

// EraseKept deletes the kept copies in tempDir that have only epochs of key that the cluster has forgotten, and returns
// their directories. It needs no store, and asks the cluster only if there is a copy of such a key.
func EraseKept(ctx context.Context, cluster Cluster, tempDir, key string) (erased []string, err error) {
	dirs, err := local.KeptDirs(tempDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, dir := range dirs {
		l := readLabel(dir)
		if l.Key != key {
			continue
		}
		isErased, readErr := l.askIfErased(ctx, cluster)
		if readErr != nil {
			return erased, errors.Join(err, readErr)
		}
		if !isErased {
			continue
		}
		if removeErr := dir.RemoveKept(); removeErr != nil {
			err = errors.Join(err, removeErr)
			continue
		}
		erased = append(erased, string(dir))
	}
	return erased, err
}

// askIfErased reads the binding first, because an adoption drops the floors that do not concern its store before it
// writes that.
func (l label) askIfErased(ctx context.Context, cluster Cluster) (bool, error) {
	service, _, _ := strings.Cut(l.Key, "/")
	p, err := readClusterSide(ctx, cluster, service)
	if err != nil {
		return false, err
	}
	current, err := cluster.Get(ctx, lease.GetRequest{Key: l.Key})
	return err == nil && l.isErased(p, current.Record.ForgottenAtEpoch), err
}

func (m *Manager) eraseKept(ctx context.Context, key string) error {
	erased, err := EraseKept(ctx, m.cluster(), m.config.TempDir, key)
	for _, dir := range erased {
		m.config.Log.Info("erased a kept copy of a forgotten database", "key", key, "path", dir)
	}
	return err
}

// requeueKept queues the forgotten tenants that have a kept copy. A command can leave one after the erasure.
func (m *Manager) requeueKept() {
	dirs, _ := local.KeptDirs(m.config.TempDir)
	for _, dir := range dirs {
		m.forgotten.requeue(readLabel(dir).Key)
	}
}

// reportUnlabeled names the copies that no erasure can delete.
func (m *Manager) reportUnlabeled() {
	dirs, _ := local.KeptDirs(m.config.TempDir)
	for _, dir := range dirs {
		if readLabel(dir).Key == "" {
			m.config.Log.Warn("a kept copy does not name its tenant, so erasing that does not delete it; "+
				"import it if you need it, and then delete it", "path", dir)
		}
	}
}

// rescue restores a database that could not be repaired to a kept copy, and names it.
func (d *Database) rescue(files cached, cause error) {
	m := d.manager
	_ = m.closing.Acquire(context.Background(), 1)
	defer m.closing.Release(1)
	defer m.forgotten.requeue(d.lease.Key()) // in case an erasure has overtaken the rescue
	if err := d.tenant.writeLabel(files.dir, files.chain[len(files.chain)-1].Version.Epoch); err != nil {
		d.log.Error("cannot name the tenant in its kept copy, so erasing it will not delete that", "error", err)
	}
	path, err := files.dir.Rescue(m.config.TempDir, files.chain)
	if path == string(files.dir) { // it is still in the workspace, which Close deletes
		m.losses.add(d.lease.Key(), "")
	} else {
		m.losses.add(d.lease.Key(), path)
	}
	log := d.log.With("path", path, "error", cause)
	if err != nil {
		log.Error("the store has lost the database, and its local copy cannot be restored", "reason", err)
		return
	}
	log.Error(`the store has lost the database, so its local copy is kept; if the key no longer starts, ` +
		`use "leasenode database import", and otherwise check that the key has the copy's last writes; then delete the copy`)
}

// losses has the databases that the store has lost, and that this process could not repair. It is safe for concurrent
// use.
type losses struct {
	mu  sync.Mutex
	all []loss
}

type loss struct {
	key  string
	path string // of the kept copy, or empty
}

func (l *losses) add(key, path string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, loss{key, path})
}

// err describes the losses, except those whose copy an operator or an erasure has deleted.
func (l *losses) err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	var open []loss
	for _, candidate := range l.all {
		if _, err := os.Stat(candidate.path); candidate.path == "" || !errors.Is(err, fs.ErrNotExist) {
			open = append(open, candidate)
		}
	}
	if len(open) == 0 {
		return nil
	}
	example := open[0].key + " is kept in " + open[0].path
	if open[0].path == "" {
		example = open[0].key + " could not be kept"
	}
	return fmt.Errorf("the store has lost data of %d databases, so save their kept copies before you delete this disk: "+
		"%s, and the log names any others", len(open), example)
}

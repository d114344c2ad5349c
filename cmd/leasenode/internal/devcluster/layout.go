package devcluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/gofrs/flock"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
	"github.com/leasenode/leasenode/internal/base/smallfile"
)

// Files in the cluster directory. Run holds the lock until it returns. The control file exists
// while the control server is listening.
const (
	lockFile    = "dev.lock"
	layoutFile  = "cluster.json"
	controlFile = "dev.json"
)

// clusterDir is a cluster directory, locked against a second Run.
type clusterDir struct {
	dir  string
	lock *flock.Flock
}

// layout is the content of layoutFile. It lets the next "leasenode dev" in the directory start the same nodes.
// Nodes and PeerPort cannot change once the cluster has been created.
type layout struct {
	Nodes    int `json:"nodes"`
	PeerPort int `json:"peer_port"`
	// Added counts the nodes added since bootstrap. Removed lists the IDs of former members.
	Added   int      `json:"added,omitempty"`
	Removed []string `json:"removed,omitempty"`
	// Initialized is set once the cluster has been created. If the nodes later lose their data, dev must not
	// create it again, because the new cluster would repeat epochs.
	Initialized bool `json:"initialized,omitempty"`
}

// readLayout reads the layout in dir, if there is one.
func readLayout(dir string) (l layout, found bool, err error) {
	path := filepath.Join(dir, layoutFile)
	text, err := smallfile.Read(path)
	if errors.Is(err, fs.ErrNotExist) {
		return layout{}, false, nil
	}
	if err != nil {
		return layout{}, false, fmt.Errorf("read cluster layout: %w", err)
	}
	if err := json.Unmarshal(text, &l); err != nil {
		return layout{}, false, fmt.Errorf("%s is corrupt: %w", path, err)
	}
	if n := l.Nodes + l.Added - len(l.Removed); n > MaxNodes {
		return layout{}, false, fmt.Errorf("%s is corrupt: it lists %d nodes, and the limit is %d", path, n, MaxNodes)
	}
	return l, true, nil
}

// openDir creates and locks the cluster directory. It fails if the directory is in use or has a
// different layout.
func openDir(plan Plan) (*clusterDir, error) {
	if err := os.MkdirAll(plan.Dir, 0o755); err != nil {
		return nil, fmt.Errorf("cannot use --data-dir %s: %w", plan.Dir, err)
	}
	d := &clusterDir{dir: plan.Dir, lock: flock.New(filepath.Join(plan.Dir, lockFile))}
	locked, err := d.lock.TryLock()
	if err != nil {
		return nil, fmt.Errorf("cannot use --data-dir %s: %w", plan.Dir, err)
	}
	if !locked {
		return nil, fmt.Errorf(`another "leasenode dev" is running in %s: stop it first, or choose another --data-dir`,
			plan.Dir)
	}
	if err := d.checkLayout(plan); err != nil {
		return nil, errors.Join(err, d.close())
	}
	return d, nil
}

// checkLayout returns an error if the directory has a cluster that was created with other flags than plan's.
func (d *clusterDir) checkLayout(plan Plan) error {
	saved, found, err := readLayout(d.dir)
	if err != nil {
		return err
	}
	if !found {
		return nil
	}
	switch {
	case saved.Nodes != plan.Nodes:
		return invalidf("%s contains a %d-node cluster: use --nodes %d, or another --data-dir for a %d-node cluster",
			d.dir, saved.Nodes, saved.Nodes, plan.Nodes)
	case saved.PeerPort != plan.PeerPort:
		return invalidf("%s contains a cluster created with --peer-port %d: use that port or another --data-dir",
			d.dir, saved.PeerPort)
	default:
		return nil
	}
}

// save writes the layout and issues any certificates.
func (d *clusterDir) save(plan Plan) error {
	if plan.TLS {
		if err := plan.issueCertificates(time.Now()); err != nil {
			return err
		}
	}
	return d.saveLayout(plan)
}

func (d *clusterDir) saveLayout(plan Plan) error {
	return d.write(layoutFile, layout{
		Nodes:       plan.Nodes,
		PeerPort:    plan.PeerPort,
		Added:       plan.added,
		Removed:     plan.removed,
		Initialized: plan.initialized,
	})
}

// write replaces a file atomically. Only its owner can read it.
func (d *clusterDir) write(name string, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode %s: %w", name, err)
	}
	if err := atomicfile.Write(filepath.Join(d.dir, name), append(text, '\n'), 0o600); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return nil
}

func (d *clusterDir) close() error {
	if err := d.lock.Unlock(); err != nil {
		return fmt.Errorf("unlock %s: %w", d.dir, err)
	}
	return nil
}

// NodeDirs returns the data directories of the cluster in dir, nil if dir has none.
func NodeDirs(dir string) ([]string, error) {
	_, statErr := os.Stat(filepath.Join(dir, layoutFile))
	if errors.Is(statErr, fs.ErrPermission) || errors.Is(statErr, syscall.ENOTDIR) {
		// dir itself is unusable, which the caller will report. An error about the layout file would mislead.
		return nil, nil
	}
	l, _, err := readLayout(dir)
	if err != nil {
		return nil, err
	}
	var dirs []string
	plan := Plan{Dir: dir, Nodes: l.Nodes, added: l.Added, removed: l.Removed}
	for _, n := range plan.nodes() {
		dirs = append(dirs, n.DataDir)
	}
	return dirs, nil
}

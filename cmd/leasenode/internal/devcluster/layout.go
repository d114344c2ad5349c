package devcluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/gofrs/flock"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
)

// The files in the folder of a cluster, next to the directories of its nodes. The lock is
// held while Run runs, the layout is written once, and the control file is there while
// Restart can be called.
const (
	lockFile    = "dev.lock"
	layoutFile  = "cluster.json"
	controlFile = "dev.json"
)

// dir is the folder of a cluster, locked against a second Run.
type dir struct {
	dir  string
	lock *flock.Flock
}

// layout has the nodes of a cluster. The first two fields cannot change after the founding.
type layout struct {
	Nodes    int `json:"nodes"`
	PeerPort int `json:"peer_port"`
	// Added is how many nodes were added since, and Removed has the ids of those that are no
	// members any more.
	Added   int      `json:"added,omitempty"`
	Removed []string `json:"removed,omitempty"`
	// Initialized prevents a second init after nodes have lost their data.
	Initialized bool `json:"initialized,omitempty"`
}

// readLayout returns the layout in a folder, and false if there is none.
func readLayout(dir string) (l layout, found bool, err error) {
	path := filepath.Join(dir, layoutFile)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return layout{}, false, nil
	}
	if err != nil {
		return layout{}, false, fmt.Errorf("read the layout of the cluster: %w", err)
	}
	if err := json.Unmarshal(text, &l); err != nil || l.Nodes+l.Added-len(l.Removed) > MaxNodes {
		return layout{}, false, fmt.Errorf("%s is damaged: %w", path, err)
	}
	return l, true, nil
}

// openFolder creates and locks the folder of plan. It refuses a folder that is in use, or
// has a cluster of another layout.
func openFolder(plan Plan) (*dir, error) {
	if err := os.MkdirAll(plan.Dir, 0o755); err != nil {
		return nil, fmt.Errorf("cannot use --data-dir %s: %w", plan.Dir, err)
	}
	f := &dir{dir: plan.Dir, lock: flock.New(filepath.Join(plan.Dir, lockFile))}
	locked, err := f.lock.TryLock()
	if err != nil {
		return nil, fmt.Errorf("cannot use --data-dir %s: %w", plan.Dir, err)
	}
	if !locked {
		return nil, fmt.Errorf(`another "leasenode dev" runs in %s: stop it first, or choose another --data-dir`, plan.Dir)
	}
	if err := f.checkLayout(plan); err != nil {
		return nil, errors.Join(err, f.close())
	}
	return f, nil
}

func (f *dir) checkLayout(plan Plan) error {
	founded, found, err := readLayout(f.dir)
	if err != nil || !found {
		return err
	}
	switch {
	case founded.Nodes != plan.Nodes:
		return invalidf("%s holds a cluster of %d: run it with --nodes %d, or choose another --data-dir for one of %d", f.dir, founded.Nodes, founded.Nodes, plan.Nodes)
	case founded.PeerPort != plan.PeerPort:
		return invalidf("%s holds a cluster whose nodes know each other from --peer-port %d: run it with that, or choose another --data-dir", f.dir, founded.PeerPort)
	default:
		return nil
	}
}

// save writes the layout of plan, and makes the certificates of its nodes.
func (f *dir) save(plan Plan) error {
	if plan.TLS {
		if err := plan.issueCertificates(time.Now()); err != nil {
			return err
		}
	}
	return f.saveLayout(plan)
}

func (f *dir) saveLayout(plan Plan) error {
	return f.write(layoutFile, layout{Nodes: plan.Nodes, PeerPort: plan.PeerPort, Added: plan.added, Removed: plan.removed, Initialized: plan.initialized})
}

// write replaces a file atomically. Only its owner can read it.
func (f *dir) write(name string, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode %s: %w", name, err)
	}
	if err := atomicfile.Write(filepath.Join(f.dir, name), append(text, '\n'), 0o600); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return nil
}

func (f *dir) close() error {
	if err := f.lock.Unlock(); err != nil {
		return fmt.Errorf("unlock %s: %w", f.dir, err)
	}
	return nil
}

// NodeDirs returns the data directories of the cluster in dir, nil if dir has none.
func NodeDirs(dir string) ([]string, error) {
	l, _, err := readLayout(dir)
	if err != nil {
		return nil, err
	}
	var dirs []string
	for _, n := range (Plan{Dir: dir, Nodes: l.Nodes, added: l.Added, removed: l.Removed}).nodes() {
		dirs = append(dirs, n.DataDir)
	}
	return dirs, nil
}

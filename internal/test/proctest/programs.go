package proctest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

// DirEnv names the folder with the programs. Whoever sets it has built them from the tree
// that is tested.
const DirEnv = "LEASENODE_TEST_BIN"

const module = "github.com/leasenode/leasenode"

// Binaries finds or builds each program once. A test package has one, and its TestMain
// calls Remove when the tests have ended. The zero value is ready, and safe for tests
// that run at the same time.
type Binaries struct {
	mu    sync.Mutex
	dir   string            // of what was built here; empty as long as nothing was
	paths map[string]string // by package
}

// Leasenode returns the path of the product.
func (p *Binaries) Leasenode(t testing.TB) string { return p.path(t, "cmd/leasenode") }

// Chaosnode returns the path of the harness's own node program.
func (p *Binaries) Chaosnode(t testing.TB) string { return p.path(t, "jepsen-like/chaosnode") }

// Example returns the path of the program that shows how the harness judges others.
func (p *Binaries) Example(t testing.TB) string { return p.path(t, "jepsen-like/example") }

// Remove removes what was built here.
func (p *Binaries) Remove() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dir == "" {
		return nil
	}
	return os.RemoveAll(p.dir)
}

func (p *Binaries) path(t testing.TB, pkg string) string {
	t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	if path, ok := p.paths[pkg]; ok {
		return path
	}
	path, err := p.find(pkg)
	if err != nil {
		t.Fatal(err)
	}
	if p.paths == nil {
		p.paths = map[string]string{}
	}
	p.paths[pkg] = path
	return path
}

func (p *Binaries) find(pkg string) (string, error) {
	if dir := os.Getenv(DirEnv); dir != "" {
		path := filepath.Join(dir, filepath.Base(pkg))
		// By this look the go command knows that the results of the tests depend on it.
		if _, err := os.Stat(path); err != nil {
			return "", fmt.Errorf("%s does not name the folder of the programs that tests run, as in make test: %w", DirEnv, err)
		}
		return path, nil
	}
	if p.dir == "" {
		dir, err := os.MkdirTemp("", "leasenode-test-")
		if err != nil {
			return "", fmt.Errorf("make a folder for the programs that tests run: %w", err)
		}
		p.dir = dir
	}
	root, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", module).Output()
	if err != nil {
		return "", fmt.Errorf("find the module of %s, which tests run: %w", pkg, err)
	}
	path := filepath.Join(p.dir, filepath.Base(pkg))
	build := exec.Command("go", "build", "-o", path, "./"+pkg)
	build.Dir = strings.TrimSpace(string(root)) // the tests of bench are of another module
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s, which tests run: %w\n%s", pkg, err, out)
	}
	return path, nil
}

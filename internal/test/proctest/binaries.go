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

// DirEnv names a directory of prebuilt binaries, which must match the tree under test.
const DirEnv = "LEASENODE_TEST_BIN"

const module = "github.com/leasenode/leasenode"

// Binaries finds or builds each binary once. Use one per package, and call Remove from TestMain.
// The zero value is ready for concurrent use.
type Binaries struct {
	mu    sync.Mutex
	dir   string            // empty until the first build
	paths map[string]string // by package
}

// Leasenode returns the path of the leasenode binary.
func (p *Binaries) Leasenode(t testing.TB) string { return p.path(t, "cmd/leasenode") }

// Chaosnode returns the path of the chaos harness. Its serve command runs a chaosnode: a node into which a test
// can inject faults.
func (p *Binaries) Chaosnode(t testing.TB) string { return p.path(t, "jepsen-like") }

// Example returns the path of the chaos harness's example workload.
func (p *Binaries) Example(t testing.TB) string { return p.path(t, "jepsen-like/example") }

// Demo returns the path of an application for "leasenode proxy --sqlite".
func (p *Binaries) Demo(t testing.TB) string { return p.path(t, "deploy/compose/demo") }

// Remove deletes the binaries that p built.
func (p *Binaries) Remove() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.dir == "" {
		return nil
	}
	return os.RemoveAll(p.dir)
}

// path returns the binary of the main package pkg, and remembers it for later calls.
func (p *Binaries) path(t testing.TB, pkg string) string {
	t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()

	if path, ok := p.paths[pkg]; ok {
		return path
	}
	path, err := p.findOrBuild(pkg)
	if err != nil {
		t.Fatal(err)
	}
	if p.paths == nil {
		p.paths = map[string]string{}
	}
	p.paths[pkg] = path
	return path
}

// findOrBuild returns the prebuilt binary if [DirEnv] is set, and otherwise builds one in p.dir.
func (p *Binaries) findOrBuild(pkg string) (string, error) {
	if dir := os.Getenv(DirEnv); dir != "" {
		path := filepath.Join(dir, filepath.Base(pkg))
		// The Stat call also makes the go command's test cache depend on the binary.
		if _, err := os.Stat(path); err != nil {
			return "", fmt.Errorf("%s must name a directory of prebuilt binaries, as in make test: %w", DirEnv, err)
		}
		return path, nil
	}
	if p.dir == "" {
		dir, err := os.MkdirTemp("", "leasenode-test-")
		if err != nil {
			return "", fmt.Errorf("create directory for test binaries: %w", err)
		}
		p.dir = dir
	}

	root, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", module).Output()
	if err != nil {
		return "", fmt.Errorf("find module of %s: %w", pkg, err)
	}

	path := filepath.Join(p.dir, filepath.Base(pkg))
	build := exec.Command("go", "build", "-o", path, "./"+pkg)
	build.Dir = strings.TrimSpace(string(root)) // the caller may be in another module
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w\n%s", pkg, err, out)
	}
	return path, nil
}

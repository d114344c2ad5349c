package importrules_test

import (
	"fmt"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// These tests enforce the rules of rules_test.go, which lists the public packages, the layers and the forbidden
// imports.

const (
	module = "github.com/leasenode/leasenode/"
	root   = "../../.."
)

// pkg is a package of this module. Paths within the module are relative to it.
type pkg struct {
	path, name string
	// deps has the direct and indirect dependencies.
	deps []string
}

func packages(t *testing.T) []pkg {
	t.Helper()
	const format = `{{if .GoFiles}}{{.ImportPath}} {{.Name}} {{join .Deps " "}}{{end}}`
	cmd := exec.CommandContext(t.Context(), "go", "list", "-f", format, "./...")
	cmd.Dir = root
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	var all []pkg
	for line := range strings.Lines(strings.ReplaceAll(string(out), module, "")) {
		fields := strings.Fields(line)
		if fields[0]+"/" != module { // the README has its readers save a program in the root
			all = append(all, pkg{path: fields[0], name: fields[1], deps: fields[2:]})
		}
	}
	return all
}

// match returns the index of the first pattern that matches path, or -1.
func match(patterns []string, path string) int {
	return slices.IndexFunc(patterns, func(pattern string) bool {
		if pattern == thirdParty {
			host, _, _ := strings.Cut(path, "/")
			return strings.Contains(host, ".")
		}
		dir, recursive := strings.CutSuffix(pattern, "/...")
		return path == dir || recursive && strings.HasPrefix(path, dir+"/")
	})
}

// violations describes each dependency of p that breaks a rule.
func violations(p pkg) []string {
	layer := match(layers(), p.path)
	if layer < 0 {
		return []string{p.path + " is in no layer"}
	}
	var found []string
	for _, dep := range p.deps {
		if match(layers(), dep) > layer {
			found = append(found, fmt.Sprintf("%s depends on %s, which is in a higher layer", p.path, dep))
		}
		if isShared(p.path) && match(serverLayers(), dep) >= 0 && dep != "api/leasepb" {
			found = append(found, fmt.Sprintf("%s must not depend on %s: internal is below the server's layers",
				p.path, dep))
		}
		for _, b := range bans() {
			if match(b.packages, p.path) >= 0 && match(b.forbidden, dep) >= 0 {
				found = append(found, fmt.Sprintf("%s must not depend on %s: %s", p.path, dep, b.reason))
			}
		}
	}
	return found
}

func TestImportsRunOneWay(t *testing.T) {
	for _, p := range packages(t) {
		for _, violation := range violations(p) {
			t.Error(violation)
		}
	}
}

func TestViolationsAreDetected(t *testing.T) {
	for path, dep := range map[string]string{
		"internal/base/quote":      "holder",
		"fsm":                      "raftnet",
		"cmd/leasenode":            "internal/test/proctest",
		"lease":                    "golang.org/x/sys/unix",
		"holder/client":            "go.etcd.io/bbolt/errors",
		"api":                      "github.com/hashicorp/raft",
		"internal/consensus/peer":  "fsm",
		"internal/chaos/faultynet": "api",
		"raftnet":                  "node",
		"internal/new":             "lease",
	} {
		if len(violations(pkg{path: path, deps: []string{dep}})) == 0 {
			t.Errorf("violations() allows %s to import %s, want a violation", path, dep)
		}
	}
}

func TestRulesMatchExistingPackages(t *testing.T) {
	all := packages(t)
	patterns := slices.Concat(public(), layers())
	for _, b := range bans() {
		patterns = append(patterns, b.packages...)
	}
	for _, pattern := range patterns {
		if !slices.ContainsFunc(all, func(p pkg) bool { return match([]string{pattern}, p.path) == 0 }) {
			t.Errorf("%s matches no package", pattern)
		}
	}
}

func TestPublicPackages(t *testing.T) {
	for _, p := range packages(t) {
		if p.name != "main" && !strings.Contains("/"+p.path, "/internal/") && !slices.Contains(public(), p.path) {
			t.Errorf("%s is importable: move it to an internal directory, or list it as public", p.path)
		}
	}
}

// The top-level internal directory is for shared code. A package that only one other top-level directory imports
// belongs in that directory. Imports by tests and by nested modules count, because they also prevent such a move.
func TestInternalPackagesAreShared(t *testing.T) {
	users := map[string]map[string]bool{} // the top-level directories that import each package
	require.NoError(t, fs.WalkDir(os.DirFS(root), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		isHidden := name != "." && entry.Name()[0] == '.'
		if entry.IsDir() && (isHidden || entry.Name() == "node_modules" || entry.Name() == "testdata") {
			return fs.SkipDir
		}
		if filepath.Ext(name) != ".go" {
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(root, name), nil, parser.ImportsOnly)
		if err != nil {
			return err
		}
		top, _, _ := strings.Cut(name, "/")
		for _, spec := range file.Imports {
			dep := strings.TrimPrefix(strings.Trim(spec.Path.Value, `"`), module)
			if isShared(dep) && !strings.HasPrefix(name, dep+"/") {
				if users[dep] == nil {
					users[dep] = map[string]bool{}
				}
				users[dep][top] = true
			}
		}
		return nil
	}))
	require.NotEmpty(t, users)
	for dep, dirs := range users {
		for dir := range dirs {
			if len(dirs) == 1 && dir != "internal" {
				t.Errorf("only %s imports %s: move it to %[1]s/internal", dir, dep)
			}
		}
	}
}

func TestBinaryLinksTheDocumentedLibraries(t *testing.T) {
	all := packages(t)
	binary := all[slices.IndexFunc(all, func(p pkg) bool { return p.path == "cmd/leasenode" })]
	for _, library := range []string{
		"github.com/hashicorp/raft", "github.com/hashicorp/raft-boltdb/v2", "github.com/hashicorp/go-hclog",
		"go.etcd.io/bbolt", "google.golang.org/grpc",
	} {
		if !slices.Contains(binary.deps, library) {
			t.Errorf("cmd/leasenode does not link %s", library)
		}
	}
}

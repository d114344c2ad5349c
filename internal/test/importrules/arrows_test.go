package importrules_test

import (
	"encoding/json"
	"errors"
	"go/parser"
	"go/token"
	"io"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const root = "../../.."

func TestImportsRunOneWay(t *testing.T) {
	g, ours := listed(t)
	for _, fault := range violations(g, func(pkg string) bool { return ours[pkg] }) {
		t.Error(fault)
	}
}

// listed returns the graph of this module and all that it imports, and which packages are
// of this module.
func listed(t *testing.T) (graph, map[string]bool) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", "list", "-deps", "-json=ImportPath,Imports", "./...")
	cmd.Dir = root
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	g, ours := graph{}, map[string]bool{}
	for decoder := json.NewDecoder(strings.NewReader(string(out))); ; {
		var pkg struct {
			ImportPath string
			Imports    []string
		}
		if err := decoder.Decode(&pkg); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		name, own := strings.CutPrefix(pkg.ImportPath, module)
		ours[name] = own
		for i, dep := range pkg.Imports {
			pkg.Imports[i] = strings.TrimPrefix(dep, module)
		}
		g[name] = pkg.Imports
	}
	if len(g) == 0 || !ours["lease"] {
		t.Fatal("go list has told nothing of this module")
	}
	return g, ours
}

// TestHolesAreClosed holds that the checker finds what it is for, on a made-up graph that
// is right but for one arrow.
func TestHolesAreClosed(t *testing.T) {
	right := graph{
		"lease": {"fmt", "time"}, "lease/tenant": {"lease"}, "lease/leasetest": {"lease"},
		"fsm": {"internal/state/eventlog", "internal/state/query", "lease", "go.etcd.io/bbolt"}, "internal/state/eventlog": {"internal/state/query", "lease", "github.com/tidwall/btree"}, "internal/state/query": {"lease"},
		"raftnet": {"internal/consensus/storage", "fsm", "github.com/hashicorp/raft"}, "internal/consensus/storage": {"internal/consensus/storage/wal"}, "internal/consensus/storage/wal": {},
		"api": {"internal/rpc/wire", "internal/state/query"}, "internal/rpc/wire": {"api/leasepb", "lease"}, "api/leasepb": {"google.golang.org/grpc"}, "internal/rpc/callstream": {"internal/rpc/wire"},
		"holder": {"holder/internal/retry", "lease"}, "holder/client": {"internal/rpc/wire", "holder/internal/retry"}, "holder/internal/retry": {"lease"}, "internal/app/node": {"api", "raftnet"}, "cmd/leasenode": {"internal/app/node", "holder/client", "internal/consensus/storage"},
		"internal/test/proctest": {"testing"}, "jepsen-like": {"jepsen-like/workload"}, "jepsen-like/workload": {"holder"}, "jepsen-like/internal/check": {"lease"},
		"jepsen-like/internal/sim": {"internal/app/node"}, "github.com/hashicorp/raft": {"testing"}, "google.golang.org/grpc": {},
	}
	others := func(pkg string) bool {
		first, _, nested := strings.Cut(pkg, "/")
		return slices.Contains([]string{"lease", "fsm", "raftnet", "api", "holder", "internal", "cmd", "jepsen-like", "new"}, first) && (nested || pkg != "cmd")
	}
	if faults := violations(right, others); len(faults) > 0 {
		t.Fatalf("a graph that is right: %q", faults)
	}
	for _, hole := range []struct{ from, to string }{
		{"internal/app/node", "jepsen-like"},
		{"internal/app/node", "jepsen-like/internal/sim"},
		{"internal/app/node", "holder"},
		{"internal/app/node", "cmd/leasenode"},
		{"internal/app/node", "testing"},
		{"internal/app/node", "internal/test/proctest"},
		{"holder", "testing"},
		{"holder", "lease/leasetest"},
		{"holder", "holder/client"},
		{"holder", "google.golang.org/grpc"},
		{"holder/client", "holder"},
		{"holder/client", "fsm"},
		{"holder/client", "api"},
		{"holder", "github.com/hashicorp/raft"},
		{"holder", "github.com/prometheus/client_golang/prometheus"},
		{"holder", "github.com/hashicorp/go-hclog"},
		{"api/leasepb", "go.etcd.io/bbolt/errors"}, // through which a client would have it
		{"internal/consensus/storage", "fsm"},
		{"internal/consensus/storage", "lease"},
		{"internal/consensus/storage/wal", "internal/consensus/storage"},
		{"raftnet", "api"},
		{"raftnet", "lease/leasetest"},
		{"raftnet", "google.golang.org/grpc"},
		{"internal/rpc/wire", "lease/leasetest"},
		{"internal/rpc/wire", "fsm"},
		{"internal/rpc/callstream", "testing"},
		{"api", "raftnet"},
		{"api", "fsm"},
		{"api", "internal/state/eventlog"},
		{"internal/rpc/wire", "github.com/tidwall/btree"}, // through which api would have it
		{"internal/state/query", "go.etcd.io/bbolt"},
		{"api", "holder"},
		{"fsm", "raftnet"},
		{"internal/state/eventlog", "fsm"},
		{"lease", "lease/tenant"},
		{"lease", "golang.org/x/sys/unix"},
		{"lease/tenant", "lease/leasetest"},
		{"lease/leasetest", "fsm"},
		{"cmd/leasenode", "jepsen-like"},
		{"lease/leasetest", "testing"}, // through which the command would have it
		{"cmd/leasenode", "api"},
		{"jepsen-like/internal/check", "holder"},
		{"jepsen-like/workload", "internal/app/node"},
		{"jepsen-like", "fsm"},
		{"new/package", "lease"},
	} {
		g := maps.Clone(right)
		g[hole.from] = append(slices.Clone(g[hole.from]), hole.to)
		faults := violations(g, others)
		if !slices.ContainsFunc(faults, func(f string) bool {
			return strings.Contains(f, hole.to) && (strings.HasPrefix(f, hole.from+" ") || strings.HasPrefix(f, "holder/client has ") || strings.HasPrefix(f, "api has ")) || strings.HasPrefix(f, "new/package is in no row")
		}) {
			t.Errorf("%s imports %s, and the checker says %q", hole.from, hole.to, faults)
		}
	}
}

// TestOnlyServeKnowsWhatANodeIsMadeOf holds that all other files of the command are those
// of a client.
func TestOnlyServeKnowsWhatANodeIsMadeOf(t *testing.T) {
	files, err := filepath.Glob(filepath.Join(root, "cmd/leasenode/*.go"))
	if err != nil || len(files) == 0 {
		t.Fatal(files, err)
	}
	for _, path := range files {
		file := filepath.Base(path)
		if strings.HasSuffix(file, "_test.go") || file == "serve.go" {
			continue
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ImportsOnly)
		if err != nil {
			t.Fatal(err)
		}
		for _, spec := range parsed.Imports {
			dep, err := strconv.Unquote(spec.Path.Value)
			if err != nil {
				t.Fatal(err)
			}
			dep = strings.TrimPrefix(dep, module)
			for _, inside := range []string{"fsm/...", "raftnet/...", "github.com/hashicorp/raft/...", "go.etcd.io/bbolt/..."} {
				if fits(inside, dep) {
					t.Errorf("cmd/leasenode/%s imports %s: only serve.go knows what a node is made of", file, dep)
				}
			}
		}
	}
}

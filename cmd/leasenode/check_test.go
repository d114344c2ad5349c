package main

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/node"
	"github.com/leasenode/leasenode/node/inspect"
)

func TestCheckOfWhatIsNoNode(t *testing.T) {
	empty, other := t.TempDir(), t.TempDir()
	file := filepath.Join(other, "file")
	if err := os.WriteFile(file, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{empty, other} {
		got := invocation{}.run("check", dir)
		if got.code != exitFailed || !strings.Contains(got.stderr, dir+" is not a data directory") {
			t.Errorf("%+v", got)
		}
	}
	check(t, "missing", invocation{}.run("check", filepath.Join(empty, "nowhere")).code, exitFailed)
	check(t, "a file", invocation{}.run("check", file).code, exitFailed)
	check(t, "no argument", invocation{}.run("check").code, exitUsage)
}

// TestCheckOfDev checks the nodes of a real dev: while one runs, when all are stopped, and
// with damage.
func TestCheckOfDev(t *testing.T) {
	d := startDev(t, 3)
	var item recordJSON
	d.must(t, &item, "acquire", "orders/3", "--owner", "o", "--ttl", "1h")
	for _, n := range d.ready.Nodes { // the grant needed only two of them
		polltest.Eventually(t, patience, n.ID+" has applied the grant", func() bool {
			got := launch(t, "get", "orders/3", "--stale", "--endpoints", n.APIAddr, "-o", "json").finish(t)
			return strings.Contains(got.stdout, `"owner":"o"`)
		})
	}
	running := launch(t, "check", d.dir).finish(t)
	if running.code != exitFailed || !strings.Contains(running.stderr, "a node is running in "+filepath.Join(d.dir, "n1")) {
		t.Errorf("%+v", running)
	}
	d.kill(t, "n1")
	d.terminate(t)
	d.finish(t)

	got := invocation{}.run("check", "-o", "json", d.dir)
	var result inspect.Result
	if err := json.Unmarshal([]byte(got.stdout), &result); err != nil {
		t.Fatalf("%v in %+v", err, got)
	}
	last := result.Nodes[2].State
	if got.code != exitOK || !result.OK || last.Keys != 1 || last.Held != 1 || len(result.Comparison.Digests) != 3 {
		t.Errorf("%+v", got)
	}
	table := invocation{}.run("check", d.dir)
	if table.code != exitOK || !strings.HasSuffix(table.stdout, "no problems found\n") || !strings.Contains(table.stdout, ": consistent") {
		t.Errorf("%+v", table)
	}

	n2 := filepath.Join(d.dir, "n2")
	if err := os.Rename(n2, n2+".moved"); err != nil {
		t.Fatal(err)
	}
	check(t, "missing node", invocation{}.run("check", d.dir).code, node.ExitCorrupt)
	if err := os.Rename(n2+".moved", n2); err != nil {
		t.Fatal(err)
	}

	log := filepath.Join(d.dir, "n3", storage.LogFile)
	content, err := os.ReadFile(log)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(log, bytes.ReplaceAll(content, []byte("orders/3"), []byte("orders/X")), 0o600); err != nil {
		t.Fatal(err)
	}
	got = invocation{}.run("check", d.dir)
	if got.code != node.ExitCorrupt || !strings.Contains(got.stdout, "\nCORRUPT: ") || got.stderr != "" {
		t.Errorf("%+v", got)
	}
}

func TestExitCodesOfCheck(t *testing.T) {
	problems := func(kinds ...string) inspect.Result {
		result := inspect.Result{OK: len(kinds) == 0}
		for _, kind := range kinds {
			result.Problems = append(result.Problems, inspect.Problem{Kind: kind})
		}
		return result
	}
	check(t, "no problem", checkError(problems()), nil)
	check(t, "newer", exitCode(checkError(problems(inspect.Unsupported))), exitFailed)
	check(t, "damaged", exitCode(checkError(problems(inspect.Corrupt))), node.ExitCorrupt)
	check(t, "differs, and newer", exitCode(checkError(problems(inspect.Unsupported, inspect.Diverged))), node.ExitCorrupt)
}

// TestCheckSaysWhatWasCompared checks that "nothing was compared" does not read like "all are
// the same".
func TestCheckSaysWhatWasCompared(t *testing.T) {
	one := []inspect.NotCompared{{ID: "n1"}}
	digests := map[string]string{"n2": "a", "n3": "a"}
	check(t, "one node", intactText(nil), "no problems found")
	check(t, "all", intactText(&inspect.Comparison{Digests: digests}), "no problems found")
	check(t, "some", intactText(&inspect.Comparison{Digests: digests, NotCompared: one}), "each directory is intact, but not all could be compared")
	check(t, "none", intactText(&inspect.Comparison{NotCompared: one}), "each directory is intact, but nothing could be compared")
}

package main

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/admin/inspect"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/node"
)

func TestCheckRejectsNonDataDirectory(t *testing.T) {
	empty := t.TempDir()
	other := t.TempDir()
	file := filepath.Join(other, "file")
	require.NoError(t, os.WriteFile(file, []byte("x"), 0o600))
	for _, dir := range []string{empty, other} {
		got := invocation{}.run("check", dir)
		assert.Equal(t, exitFailed, got.code, "exit code")
		assert.Contains(t, got.stderr, dir+" is not a data directory")
	}
	assert.Equal(t, exitFailed, invocation{}.run("check", filepath.Join(empty, "nowhere")).code, "missing")
	assert.Equal(t, exitFailed, invocation{}.run("check", file).code, "a file")
	assert.Equal(t, exitUsage, invocation{}.run("check").code, "no argument")
}

// TestCheckDevCluster checks data directories that are in use, intact, missing and corrupt.
func TestCheckDevCluster(t *testing.T) {
	d := startDev(t, 3)
	var item recordJSON
	d.runJSON(t, &item, "acquire", "orders/3", "--owner", "o", "--ttl", "1h")
	for _, n := range d.ready.Nodes { // the grant needed only two of them
		polltest.Eventually(t, waitTimeout, n.ID+" has applied the grant", func() bool {
			got := launch(t, "get", "orders/3", "--stale", "--endpoints", n.APIAddr, "-o", "json").finish(t)
			return strings.Contains(got.stdout, `"owner":"o"`)
		})
	}
	running := launch(t, "check", d.dir).finish(t)
	assert.Equal(t, exitFailed, running.code, "exit code")
	assert.Contains(t, running.stderr, "a node is running in "+filepath.Join(d.dir, "n1"))
	d.kill(t, "n1")
	d.terminate(t)
	d.finish(t)

	got := invocation{}.run("check", "-o", "json", d.dir)
	var result inspect.Result
	if err := json.Unmarshal([]byte(got.stdout), &result); err != nil {
		t.Fatalf("decode the output of check: %v in %+v", err, got)
	}
	last := result.Nodes[2].State
	if got.code != exitOK || !result.OK || last.Keys != 1 || last.Held != 1 || len(result.Comparison.Digests) != 3 {
		t.Errorf("check -o json = %+v, want success with 1 held key and 3 digests", got)
	}
	table := invocation{}.run("check", d.dir)
	if table.code != exitOK || !strings.HasSuffix(table.stdout, "no problems found\n") || !strings.Contains(table.stdout, ": consistent") {
		t.Errorf("check = %+v, want consistent nodes and no problems", table)
	}

	n2 := filepath.Join(d.dir, "n2")
	require.NoError(t, os.Rename(n2, n2+".moved"))
	assert.Equal(t, node.ExitCorrupt, invocation{}.run("check", d.dir).code, "missing node")
	require.NoError(t, os.Rename(n2+".moved", n2))

	log := filepath.Join(d.dir, "n3", storage.LogFile)
	content, err := os.ReadFile(log)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(log, bytes.ReplaceAll(content, []byte("orders/3"), []byte("orders/X")), 0o600))
	got = invocation{}.run("check", d.dir)
	assert.Equal(t, node.ExitCorrupt, got.code, "exit code")
	assert.Contains(t, got.stdout, "\nCORRUPT: ")
	assert.Empty(t, got.stderr)
}

func TestCheckExitCodes(t *testing.T) {
	problems := func(kinds ...string) inspect.Result {
		result := inspect.Result{OK: len(kinds) == 0}
		for _, kind := range kinds {
			result.Problems = append(result.Problems, inspect.Problem{Kind: kind})
		}
		return result
	}
	assert.NoError(t, checkError(problems()), "no problem")
	assert.Equal(t, exitFailed, exitCode(checkError(problems(inspect.Unsupported))), "newer")
	assert.Equal(t, node.ExitCorrupt, exitCode(checkError(problems(inspect.Corrupt))), "corrupt")
	assert.Equal(t, node.ExitCorrupt, exitCode(checkError(problems(inspect.Unsupported, inspect.Diverged))), "diverged and newer")
}

// A check that compared nothing must not suggest that the nodes are consistent.
func TestCheckReportsIncompleteComparison(t *testing.T) {
	one := []inspect.NotCompared{{ID: "n1"}}
	digests := map[string]string{"n2": "a", "n3": "a"}
	assert.Equal(t, "no problems found", intactText(nil), "one node")
	assert.Equal(t, "no problems found", intactText(&inspect.Comparison{Digests: digests}), "all")
	assert.Equal(t, "each directory is intact, but not all could be compared", intactText(&inspect.Comparison{Digests: digests, NotCompared: one}), "some")
	assert.Equal(t, "each directory is intact, but nothing could be compared", intactText(&inspect.Comparison{NotCompared: one}), "none")
}

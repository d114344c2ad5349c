package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
)

// A workload may use any key, even one of maximum length with spaces and non-ASCII letters. The run has no
// faults, so it may be inconclusive, but it must not fail.
func TestWorkloadChoosesItsKeys(t *testing.T) {
	t.Parallel()
	key := " tenants/Müller & Söhne "
	key += strings.Repeat("x", lease.MaxKeyBytes-len(key))
	script := filepath.Join(t.TempDir(), "workload.sh")
	runExampleWithKey := fmt.Appendf(nil, "export LEASENODE_KEY=%s; exec %s", quoted(key), quoted(binaries.Example(t)))
	require.NoError(t, os.WriteFile(script, runExampleWithKey, 0o600))
	r := chaosWith(t, t.Context(), "--workload-command", "sh "+script,
		"--nodes", "1", "--clients", "1", "--time", "4s", "--faults", "none")
	if r.code == exitFail || strings.Contains(r.stdout, "exited unexpectedly") {
		t.Error("a correct workload failed")
	}
	r.expect(t, r.code, "pass     history", "pass     durability") // checks only the output
}

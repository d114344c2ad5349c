package main

import (
	"strings"
	"testing"

	"github.com/leasenode/leasenode/lease"
)

// A workload may use any key, even one of maximum length with spaces and non-ASCII letters. The run has no
// faults, so it may be inconclusive, but it must not fail.
func TestWorkloadChoosesItsKeys(t *testing.T) {
	usesRealCluster(t)
	t.Parallel()
	key := " tenants/Müller & Söhne "
	key += strings.Repeat("x", lease.MaxKeyBytes-len(key))
	r := chaosWith(t, t.Context(), "--workload-command", "LEASENODE_KEY="+quoted(key)+" "+quoted(binaries.Example(t)),
		"--nodes", "1", "--clients", "1", "--time", "4s", "--faults", "none")
	if r.code == exitFail || strings.Contains(r.stdout, "exited by itself") {
		t.Error("a correct workload failed")
	}
	r.expect(t, r.code, "pass     history", "pass     durability") // checks only the output
}

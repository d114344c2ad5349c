// Package e2e_test tests the holder library with real processes, nodes and signals.
package e2e_test

import (
	"fmt"
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/internal/test/proctest"
)

var binaries proctest.Binaries

// TestMain also lets the test binary act as a replica process. A test starts it with endpointsVariable set, and further
// variables select the kind of replica.
func TestMain(m *testing.M) {
	if endpoints := os.Getenv(endpointsVariable); endpoints != "" {
		if addr := os.Getenv(routedVariable); addr != "" {
			if err := routedReplica(endpoints, addr); err != nil {
				fmt.Fprintln(os.Stderr, err)
				os.Exit(1)
			}
			return
		}
		if os.Getenv(resourceVariable) != "" {
			tenantsMain(endpoints)
			return
		}
		replica(endpoints)
		return
	}
	proctest.DefaultSignals()
	goleak.VerifyTestMain(m, goleak.Cleanup(func(code int) {
		_ = binaries.Remove()
		os.Exit(code)
	}))
}

// Package e2e_test holds the holder library against what it is for: real processes,
// real nodes, real signals.
package e2e_test

import (
	"fmt"
	"os"
	"testing"

	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/internal/test/proctest"
)

// programs are those that the tests run.
var programs proctest.Binaries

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
		if os.Getenv(stateVariable) != "" {
			if err := stateReplica(endpoints); err != nil {
				fmt.Println("failed", err)
			}
			return
		}
		replica(endpoints)
		return
	}
	proctest.DefaultSignals()
	goleak.VerifyTestMain(m, goleak.Cleanup(func(code int) {
		_ = programs.Remove()
		os.Exit(code)
	}))
}

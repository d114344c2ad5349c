package check_test

import (
	"runtime/debug"
	"testing"

	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/jepsen-like/internal/check"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // the heap is small, and checking allocates a lot
	m.Run()
}

// runChecks is [check.Run]. Under -short, a search without a limit of its own does not time out on a slow machine.
func runChecks(run history.Run, o check.Options) check.Verdict {
	if testing.Short() && o.PerKey == 0 {
		o.PerKey = polltest.Limit()
	}
	return check.Run(run, o)
}

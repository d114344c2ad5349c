package cluster_test

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/internal/test/proctest"
	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
)

var binaries proctest.Binaries

// harnessEnv names a directory in which the test binary runs a cluster until it is killed. The
// first argument is the node binary.
const harnessEnv = "CLUSTER_TEST_HARNESS"

func TestMain(m *testing.M) {
	if dir := os.Getenv(harnessEnv); dir != "" {
		runHarness(dir, os.Args[1], cluster.Program(os.Args[2]))
	}
	proctest.DefaultSignals()
	goleak.VerifyTestMain(m, goleak.Cleanup(func(code int) {
		_ = binaries.Remove()
		os.Exit(code)
	}))
}

// runHarness runs a cluster, prints the PIDs of its nodes, and never returns.
func runHarness(dir, binary string, program cluster.Program) {
	c, err := cluster.Open(context.Background(), cluster.Config{Dir: dir, Nodes: 3, Program: program, Binary: binary})
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	for i := range 3 {
		pid, _ := c.PID(i)
		fmt.Println(pid)
	}
	if err := c.Stop(0); err != nil { // a paused node must exit too
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	fmt.Println("running")
	for {
		time.Sleep(time.Hour)
	}
}

package crashtest_test

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/chaos/faultydisk"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/node"
)

// serveFaulty runs a node on a faulty disk until it is killed. args are its name,
// directory, peer and API address, the list of all nodes, and how its log is kept.
func serveFaulty(args []string) int {
	peers, err := node.ParsePeers(args[4])
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	disk := faultydisk.New()
	states := map[os.Signal]faults.DiskState{syscall.SIGUSR1: faults.DiskHanging, syscall.SIGUSR2: faults.DiskFailing}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR1, syscall.SIGUSR2)
	go func() {
		for s := range signals {
			_ = disk.Set(states[s]) // both states are valid
		}
	}()
	deps := node.SystemDeps(hclog.New(&hclog.LoggerOptions{Name: args[0], Output: os.Stderr}))
	deps.OpenStores = func(cfg storage.Config) (*storage.Stores, error) {
		cfg.Wake = time.Tick(10 * time.Millisecond) // the watchdog's minute takes 6 s
		return disk.Open(cfg)
	}
	cfg := node.Config{ID: args[0], DataDir: args[1], PeerAddr: args[2], APIAddr: args[3], Cluster: peers, LogStore: storage.LogKind(args[5])}
	n, err := node.Open(context.Background(), cfg, deps)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return node.ExitCode(err)
	}
	<-n.Done()
	return node.ExitCode(n.Err())
}
